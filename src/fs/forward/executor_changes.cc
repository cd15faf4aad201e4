// The members of Executor that change names or a directory's attributes.
#include <sys/stat.h>

#include <algorithm>

#include "fs/damage/damage.h"
#include "fs/file/attributes.h"
#include "fs/forward/executor.h"

namespace etcfs::fs::forward {

Result<void> Executor::require_service(Attempt& a, Ino ino) {
  const Family family = ino.family();
  if (family == family_) return {};
  if (Damage::is_placeholder(ino)) return kNeedsLock;
  if (!may_use(family)) return want(ino);
  if (d_.services.has_tenure(family)) {
    d_.services.note_together(family, family_);
    return {};
  }
  if (!joined_.insert(family).second) return kNeedsLock;
  a.need_task(
      [this, family] { return d_.services.join(family, family_) ? Result<void>{} : kNeedsLock; });
  return Reason::kRetry;
}

Result<void> Executor::require_enclosure(Attempt& a, Ino directory) {
  const Family family = directory.family();
  if (Damage::is_placeholder(directory)) return kNeedsLock;
  if (!may_use(family)) return want(directory);
  if (enclosures_.contains(family))
    return a.usable(family).names == LockMode::kExclusive ? Result<void>{} : kNeedsLock;
  if (!enclosures_.empty()) return kNeedsLock;
  a.need_task([this, family] {
    return (enclosures_[family] = d_.services.enclose(family)) ? Result<void>{} : kNeedsLock;
  });
  return Reason::kRetry;
}

ForwardedChanges::Change& Executor::change_of(Family family) {
  const auto found = std::ranges::find(changes_, family, &ForwardedChanges::Change::family);
  return found != changes_.end()
             ? *found
             : changes_.emplace_back(ForwardedChanges::Change{.family = family});
}

Result<void> Executor::prepare_file(Attempt& a, Ino ino) {
  ETCFS_CHECK(require_service(a, ino));
  ETCFS_TRY(const InodeRef file, a.inode(ino, LockMode::kExclusive));
  // A deletion would drop this data, which a rejoin needs if it skips the removal.
  if (file->rec().nlink == 1 && d_.io.is_dirty(*file) &&
      !d_.cache.has_unknown_users(d_.cache.family(ino.family())))
    return kNeedsLock;
  d_.kernel.before_forwarded_removal(ino);
  change_of(ino.family()).files.push_back(ino);
  return {};
}

// Locks all that a change of this name can alter.
Result<void> Executor::prepare_place(Attempt& a, const NameChange& change, Place place) {
  ETCFS_CHECK(check_name(place.name));
  if (!place.parent.is_directory()) return Reason::kNotDirectory;
  ETCFS_CHECK(require_service(a, place.parent));
  ETCFS_TRY(const FamilyState* dir, a.directory(place.parent, LockMode::kExclusive));
  if (change.what == NameChange::What::kMake &&
      (!dir->allocates_here() || dir->numbers.next() > kMaxIndex))
    return kNeedsLock;
  ForwardedChanges::Change& hidden = change_of(dir->family);
  hidden.names.emplace_back(place.name);
  hidden.before = ForwardedChanges::Times::of(*dir->dir());
  const Result<const DirEntry*> entry = a.existing(*dir, place.name);
  if (!entry) return entry.error() == Reason::kNotFound ? Result<void>{} : entry.error();
  // A local rename may have brought a name with a timeout from another directory.
  if (change.adds_name() || ForwardingCoherence::may_cache_names(*dir)) return kNeedsLock;
  const Ino ino = (*entry)->ino;
  if (!(*entry)->is_directory()) return prepare_file(a, ino);
  // Only the sender can write back the files below a directory before it gets a new name.
  if (change.what != NameChange::What::kRmdir) return kNeedsLock;
  ETCFS_CHECK(require_enclosure(a, ino));
  change_of(ino.family()).files.push_back(ino);
  return {};
}

Result<void> Executor::begin_change(Attempt& a) {
  ETCFS_CHECK(admit(a));
  changes_.clear();
  a.set_receipt([this](meta::Step& step, Ino named) {
    step.put(receipt_key(), meta::encode(meta::Receipt{.id = request_.id, .ino = named}));
  });
  return {};
}

// Nothing has blocked since the change.
StepNo Executor::note_changed(StepNo step) {
  for (ForwardedChanges::Change& change : std::exchange(changes_, {})) {
    const Ino directory(change.family, 0);
    if (!change.names.empty()) {
      change.step = step;
      d_.services.note_access(from_.sender.node, directory, /*exclusive=*/true);
    }
    for (const Ino ino : change.files)
      d_.services.note_access(from_.sender.node, ino, /*exclusive=*/true);
    uncommitted_.emplace_back(d_.cache.uncommitted(), std::move(change));
  }
  return step;
}

Reply Executor::finish_change(StepNo step, Reply reply) {
  if (!d_.stream.wait_committed(step)) return {.verdict = Verdict::kUnknown};
  return reply;
}

Result<StepNo> Executor::apply(Attempt& a, const NameChange& change, NameBarrier& barrier,
                               Reply& reply) {
  ETCFS_CHECK(begin_change(a));
  ETCFS_CHECK(prepare_place(a, change, change.place));
  if (change.what == NameChange::What::kRename)
    ETCFS_CHECK(prepare_place(a, change, change.target));
  if (change.what == NameChange::What::kLink) ETCFS_CHECK(prepare_file(a, change.file));
  ETCFS_TRY(const ChangedNames changed, d_.names.apply(a, who_, change, barrier));
  if (const InodeRef& named = changed.named.inode) {
    if (change.what == NameChange::What::kMake)
      change_of(named->ino.family()).files.push_back(named->ino);
    if (change.what == NameChange::What::kMake && !named->is_dir())
      d_.open_refs.note_sender(*changed.named.dir, from_.sender.node, from_.sender.epoch);
    reply.attributes = to_message(attributes_of(*named, d_.io));
  }
  note_changed(changed.step);
  // Two names of one file: nothing has changed, but the reply shows both.
  return changed.step != StepNo{} ? changed.step : d_.stream.last_appended();
}

Result<Reply> Executor::change_names() {
  ETCFS_TRY(const NameChange change, name_change_of(request_));
  NameBarrier barrier(d_.barriers);
  Reply reply;
  ETCFS_TRY(StepNo step, d_.runner.run_freeing(change.access(), [&](Attempt& a) {
    return apply(a, change, barrier, reply);
  }));
  // The sender will probably fill its new directory, and takes a free lock in one commit.
  if (const Ino made = reply.attributes.ino;
      made != Ino{} && made.is_directory() && d_.locks.release_now(made.family()))
    step = d_.stream.last_appended();
  return finish_change(step, std::move(reply));
}

Result<Reply> Executor::setattr() {
  // A node without a lease answers for its mount point from memory, whatever has committed.
  if (!request_.ino.is_directory() || request_.ino == kRootIno) return kNeedsLock;
  const SetAttr set = from_message(request_.attributes);
  Reply reply;
  ETCFS_TRY(const StepNo step,
            d_.runner.run_freeing(Access::kRewrite, [&](Attempt& a) -> Result<StepNo> {
              ETCFS_CHECK(begin_change(a));
              ETCFS_TRY(const InodeRef dir, AttributeBody::lock_to_set(a, who_, request_.ino, set,
                                                                       /*open_for_writing=*/false));
              if (dir->gone()) return kNeedsLock;
              change_of(family_).files.push_back(dir->ino);
              const StepNo stored = d_.attributes.set(who_, *dir, set, &a);
              d_.kernel.after_forwarded_chmod(*dir);
              reply.attributes = to_message(attributes_of(*dir, d_.io));
              return note_changed(stored);
            }));
  return finish_change(step, std::move(reply));
}

}  // namespace etcfs::fs::forward
