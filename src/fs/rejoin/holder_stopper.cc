#include "fs/rejoin/holder_stopper.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"

namespace etcfs::fs {

void HolderStopper::note_discarded(const Authors& authors) {
  for (const Authors::Author& author : authors.all())
    if (is_identified(author.process)) lost_changes_.insert(id_of(author.process));
}

// Stopping a holder can make descriptors fail that the holder of another lock shares.
bool HolderStopper::run(const StopHolders& stop) {
  bool all_found = true;
  for (std::vector<LegacyLock> useless;;) {
    const StoppedHolders stopped = stop(d_.opens.lost_locks());
    d_.opens.note_stopped(stopped);
    all_found = all_found && !stopped.unidentified;
    killed_.insert(stopped.killed.begin(), stopped.killed.end());
    barred_.insert(stopped.barred.begin(), stopped.barred.end());
    // Only now may another node get them.
    const std::int64_t before = d_.advisory.local().count();
    for (const auto& [ino, lock] : useless) d_.advisory.drop_owner(ino, lock.kind, lock.owner);
    if (!useless.empty() && d_.advisory.local().count() == before) return all_found;  // a shutdown

    useless = find_useless_locks();
    if (useless.empty()) break;
    for (const LockedHandle& lock : d_.opens.handles_of(useless)) {
      ETCFS_LOG_WARN("giving up an advisory lock, because its holder has lost changes",
                     log::field("ino", lock.ino.v));
      metrics::add(metrics::Counter::kLostLocks);
      d_.opens.note_lock_loss(lock, d_.stop_lock_holders);
    }
  }
  for (const auto& [handle, file] : d_.opens.handles())
    if (file.failed) note_old_failure(handle);
  return all_found;
}

std::vector<LegacyLock> HolderStopper::find_useless_locks() {
  std::vector<LegacyLock> locks = d_.advisory.local().held();
  std::map<Handle, Ino> failed;
  for (const auto& [handle, file] : d_.opens.handles())
    if (file.failed && !old_failures_.contains(handle)) failed.emplace(handle, file.ino);
  if (!d_.processes || locks.empty() ||
      (failed.empty() && lost_changes_.empty() && barred_.empty()))
    return {};

  const std::vector<LockedHandle> locked = d_.opens.handles_of(locks);
  std::map<Handle, Ino> wanted = failed;
  for (const LockedHandle& lock : locked) wanted.emplace(lock.handle, lock.ino);
  DescriptorsByHandle sharers = d_.processes->descriptors(wanted);
  std::set<std::int32_t> failing;
  for (const auto& [handle, ino] : failed)
    for (const ProcessDescriptor& sharer : sharers[handle]) failing.insert(sharer.pid);

  std::set<std::pair<Ino, std::uint64_t>> useless;
  for (const LockedHandle& lock : locked)
    for (const LockedHandle::Owner& owner : lock.owners)
      if (is_useless(holders_of({&owner, 1}, sharers[lock.handle]), failing))
        useless.emplace(lock.ino, owner.id);
  std::erase_if(locks, [&](const LegacyLock& l) {
    return !useless.contains({l.ino, l.lock.owner});
  });
  return locks;
}

// A holder that is stopped already counts as crashed, which takes no lock from the other holders.
bool HolderStopper::is_useless(std::span<const ProcessDescriptor> holders,
                               const std::set<std::int32_t>& failing) const {
  bool barred = false, working = false;
  for (const ProcessDescriptor& holder : holders) {
    if (killed_.contains(holder.pid)) continue;
    if (barred_.contains(holder.pid))
      barred = true;
    else if (failing.contains(holder.pid) || lost_changes_.contains(id_of(holder.process)))
      return true;
    else
      working = true;
  }
  return barred && !working;
}

}  // namespace etcfs::fs
