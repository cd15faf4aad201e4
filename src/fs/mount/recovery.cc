#include "fs/mount/recovery.h"

#include <fcntl.h>

#include <algorithm>
#include <cstdint>
#include <set>
#include <string>
#include <utility>

#include "base/log.h"
#include "fs/lifecycle/fanout.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kFilesAtOnce = 64;

}  // namespace

std::vector<OpenDescriptor> Recovery::open_descriptors() const {
  std::vector<OpenDescriptor> out;
  for (const auto& [handle, file] : d_.opens.handles()) out.push_back(d_.opens.describe(handle));
  std::ranges::sort(out, {}, &OpenDescriptor::handle);
  return out;
}

std::vector<LockedHandle> Recovery::locked_handles() const {
  std::vector<LockedHandle> out = d_.opens.handles_of(d_.advisory.local().held());
  for (const auto& [handle, file] : d_.opens.handles())
    if (file.holders_pending) out.push_back({handle, file.ino});
  return out;
}

std::vector<Ino> Recovery::uncommitted_inodes() const {
  const std::vector<Ino> written = d_.io.uncommitted_files();
  std::set<Ino> inodes(written.begin(), written.end());
  for (const std::string& key : d_.stream.lost_keys())
    if (const auto ino = d_.keys.parse_inode(key)) inodes.insert(*ino);
  for (const InodeRef& file : dirty_files()) inodes.insert(file->ino);
  return {inodes.begin(), inodes.end()};
}

std::vector<InodeRef> Recovery::dirty_files() const {
  std::vector<InodeRef> files;
  for (const auto& [f, fam] : d_.cache.families())
    for (const auto& [index, inode] : fam->files.all())
      if (d_.io.is_dirty(*inode)) files.push_back(inode);
  std::ranges::sort(files, {}, [](const InodeRef& file) { return file->ino; });
  return files;
}

void Recovery::retire(EndedEpoch& ended) {
  Legacy& legacy = ended.legacy;
  legacy.open = open_descriptors();
  legacy.effects = d_.reply_cache.unanswered();
  legacy.locks = d_.advisory.local().held();
  for (const OpenDescriptor& open : legacy.open)
    for (const auto& [owner, kept] : d_.opens.file(open.handle)->lock_owners)
      legacy.lock_owners.push_back({open.handle, owner});
  for (const auto& [ino, kept] : d_.opens.unreported()) legacy.lost.push_back(ino);
  legacy.discarded = d_.opens.discarded().all();
  for (const Ino ino : uncommitted_inodes()) legacy.files.push_back({.ino = ino});

  for (const InodeRef& file : dirty_files()) d_.io.discard_unwritten(*file);
  ended.writes = d_.io.take_uncommitted();
  ended.steps = d_.stream.take_lost_steps();
  Time oldest = ended.steps.empty() ? Time::max() : ended.steps.front().appended;
  for (const UncommittedWrite& write : ended.writes) oldest = std::min(oldest, write.since);
  ended.lock_origins = d_.advisory.local().origins();
  ended.released = d_.advisory.local().released(oldest);
}

void Recovery::inherit_handles(const Legacy& legacy) {
  for (const OpenDescriptor& o : legacy.open) {
    d_.opens.adopt(o);
    if (o.flags & O_PATH) d_.kernel.inherit_retained(o.ino, o.handle);
  }
  for (const LockOwner& o : legacy.lock_owners) d_.opens.add_lock_owner(o.handle, o.owner);
  for (Ino ino : legacy.lost) d_.opens.note_unreported(ino);
  for (const Discarded& file : legacy.discarded) d_.opens.discarded().add(file);
}

void Recovery::inherit(const Legacy& legacy) {
  d_.kernel.inherit(legacy);
  d_.reply_cache.inherit(legacy.effects);
  inherit_handles(legacy);
  d_.open_refs.publish_all();
  d_.advisory.inherit(legacy.locks, legacy.releases);
}

Result<void> Recovery::restore(const Legacy& legacy) {
  Result<void> result;
  fan_out(d_.lifecycle.fibers(), legacy.files.size(), kFilesAtOnce, [&](std::size_t i) {
    const LegacyFile& file = legacy.files[i];
    const Result<void> done = restore_file(file);
    if (done || done.error() == Reason::kStale) return;  // kStale: deleted since
    if (done.error() == Reason::kFenced || done.error() == Reason::kShutdown) {
      result = done;
      return;
    }
    ETCFS_LOG_ERROR("data loss: cannot recover a file's unsynced data after a restart",
                    log::field("ino", file.ino.v), log::field("reason", reason_name(done.error())));
    d_.opens.note_loss(file.ino);
    d_.opens.note_discarded({file.ino, Ino(file.ino.family(), 0)});
    d_.kernel.data_lost(file.ino, file.size);
  });
  if (!result) return result;
  d_.locks.restored();
  d_.lifecycle.spawn([this] {  // the restored data is already overdue
    if (const GatePass pass = d_.lifecycle.enter(); pass) (void)d_.io.sync_all();
  });
  return {};
}

void Recovery::lock_open_files() {
  for (const Ino ino : d_.opens.files())
    (void)d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
      if (!d_.opens.is_open(ino)) return {};
      auto inode = a.inode(ino, LockMode::kShared);
      return inode ? Result<void>{} : inode.error();
    });
}

Result<void> Recovery::restore_file(const LegacyFile& file) {
  ETCFS_TRY(const InodeRef inode,
            d_.runner.lock_inode(Access::kChange, file.ino, LockMode::kExclusive));
  if (!inode->is_regular()) return Reason::kCorrupt;
  Pin pin(d_.cache, inode);
  return d_.io.restore(inode, file);
}

}  // namespace etcfs::fs
