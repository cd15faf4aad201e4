#include "fs/data/shared_memory.h"

#include <algorithm>
#include <vector>

#include "base/log.h"

namespace etcfs::fs {

// A lock list leaves this node's memory only with the file's lock, whose release stores the pages.
bool SharedMemory::is_attached(Ino ino) const {
  return d_.advisory.may_have_key(ino) && d_.opens.may_be_mapped_writable(ino) &&
         std::ranges::any_of(d_.advisory.local().held(ino), [](const AdvisoryLock& lock) {
           return !lock.flock && !lock.exclusive;
         });
}

Result<void> SharedMemory::before_lock_change(Ino ino, const LockRequest& request) {
  if (request.kind != LockRequest::Kind::kPosix || request.type == LockRequest::Type::kWrite)
    return {};
  const auto ends = [&](const AdvisoryLock& lock) {
    return lock.exclusive && lock.owner == request.owner && lock.start <= request.end &&
           request.start <= lock.end;
  };
  if (!is_attached(ino) || std::ranges::none_of(d_.advisory.local().held(ino), ends)) return {};
  d_.kernel.clean_mappings(ino);
  if (!d_.opens.has_mapped_writes(ino)) return {};
  // The mapping may refer to unsynced data beside it, as a WAL index does to the WAL.
  std::vector<Ino> neighbours = d_.opens.in_family(ino.family());
  std::erase_if(neighbours,
                [&](Ino other) { return other == ino || !d_.opens.has_writers(other); });
  Result<void> synced = d_.syncer.sync_files(neighbours);
  if (synced) synced = d_.syncer.sync_files({ino});
  if (synced || synced.error() == Reason::kFenced) return synced;
  // Programs ignore the result of an unlock, so a refusal would leave the lock held for good.
  ETCFS_LOG_WARN("cannot sync a mapped file before its lock is released", log::field("ino", ino.v),
                 log::field("reason", reason_name(synced.error())));
  return {};
}

}  // namespace etcfs::fs
