#include "fs/store/transaction.h"

#include <algorithm>
#include <string>
#include <utility>

#include "fs/cache/family.h"
#include "fs/store/step_authors.h"

namespace etcfs::fs {

void Transaction::set_stored(InodeState& inode, const std::optional<InodeSummary>& value) const {
  const std::optional<InodeSummary>& old = inode.stored_;
  if (store_.observer && old && value && (old->uid != value->uid || old->gid != value->gid))
    store_.observer->owner_changed(inode);
  if (store_.observer) store_.observer->inode_changed(inode.ino, {inode.stored_, value});
  inode.stored_ = value;
}

meta::Inode& Transaction::edit(InodeState& inode) {
  edited_.erase(std::remove(edited_.begin(), edited_.end(), &inode), edited_.end());
  edited_.push_back(&inode);
  return inode.record_;
}

void Transaction::erase_inode(InodeState& inode) {
  edited_.erase(std::remove(edited_.begin(), edited_.end(), &inode), edited_.end());
  set_stored(inode, std::nullopt);
  step_.erase(store_.keys.inode(inode.ino));
}

void Transaction::put_orphan(Ino ino) { step_.put(store_.keys.orphan(ino), meta::encode_orphan()); }

void Transaction::erase_orphan(Ino ino) { step_.erase(store_.keys.orphan(ino)); }

void Transaction::erase_lock_list(Ino ino) { step_.erase(store_.keys.plock(ino)); }

void Transaction::report_entry(FamilyState& directory, std::string_view name,
                               const std::optional<meta::Dirent>& entry) const {
  if (!store_.observer && !directory.names.log_.active()) return;
  Change<Ino> change;
  if (const DirEntry* old = directory.names.find(name)) change.before = old->ino;
  if (entry) change.after = entry->ino;
  directory.names.log_.record(name, change.before.has_value(), entry);
  if (!store_.observer) return;
  store_.observer->entry_changed(Ino(directory.family, 0), name, change);
  const int added = change.after.has_value() - change.before.has_value();
  if (directory.dir())
    store_.observer->metadata_changed(directory.dir()->rec().volume,
                                      added * meta::entry_usage(name));
}

void Transaction::put_entry(FamilyState& directory, std::string_view name, const DirEntry& entry) {
  const meta::Dirent record{entry.ino, entry.type, entry.cookie};
  report_entry(directory, name, record);
  step_.put(store_.keys.dirent(Ino(directory.family, 0), name), meta::encode(record));
  directory.names.put(name, entry);
  if (directory.committed) entry_steps_.push_back(&directory.committed->step_of(name));
}

void Transaction::erase_entry(FamilyState& directory, std::string_view name) {
  report_entry(directory, name, std::nullopt);
  step_.erase(store_.keys.dirent(Ino(directory.family, 0), name));
  if (directory.committed) entry_steps_.push_back(&directory.committed->step_of(name));
  directory.names.erase(name);
}

void Transaction::put_extents(Ino file, meta::RecordStart record,
                              std::span<const meta::Extent> extents) {
  step_.put(meta::extents_key(store_.keys, file, record),
            meta::encode_extents({extents.begin(), extents.end()}));
}

void Transaction::erase_extents(Ino file, meta::RecordStart record) {
  step_.erase(meta::extents_key(store_.keys, file, record));
}

void Transaction::erase_all_extents(Ino file) {
  const std::string prefix = store_.keys.extents_of(file);
  step_.conditional.push_back(std::make_shared<meta::Txn>(
      meta::Txn{.success = {meta::DeleteOp{prefix, meta::prefix_end(prefix)}}}));
}

void Transaction::remap_blocks(const InodeState& file, BlockRanges mapped, BlockRanges unmapped) {
  if (store_.observer) store_.observer->blocks_changed(file, mapped, unmapped);
  if (store_.hints && !unmapped.empty()) store_.hints->note_freed(file.rec().volume);
}

void Transaction::return_blocks(const InodeState& file, BlockRanges borrowed) {
  if (store_.observer) store_.observer->blocks_changed(file, {}, borrowed);
  if (store_.hints) store_.hints->note_returned(file.rec().volume);
}

void Transaction::count_extents(const InodeState& file, std::int64_t bytes) {
  if (store_.observer) store_.observer->metadata_changed(file.rec().volume, bytes);
}

void Transaction::finish() {
  const StepNo step{store_.stream.last_appended().v + 1};
  for (StepNo* entry_step : std::exchange(entry_steps_, {})) *entry_step = step;
  for (InodeState* inode : edited_) {
    set_stored(*inode, InodeSummary::of(inode->rec()));
    inode->stored_by_ = step;
    step_.put(store_.keys.inode(inode->ino), meta::encode(inode->rec()));
  }
  edited_.clear();
  if (store_.observer) store_.observer->committing(step_);
}

StepNo Transaction::commit() {
  finish();
  const StepNo step = store_.stream.append(std::move(step_));
  if (store_.authors) store_.authors->note(step);
  return step;
}

std::vector<meta::Mutation> Transaction::take_mutations() {
  finish();
  ETCFS_ASSERT(step_.conditional.empty() && !step_.on_commit);
  return std::move(step_.mutations);
}

}  // namespace etcfs::fs
