#include "fs/rejoin/holder_stopper.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"

namespace etcfs::fs {

void HolderStopper::note_discarded(const Authors& authors) {
  for (const Authors::Author& author : authors.all())
    if (is_identified(author.process)) lost_changes_.insert(author.process);
}

void HolderStopper::mark_locks_unchecked() {
  if (!d_.stop_lock_holders) return;
  for (const LockedHandle& lock : d_.opens.handles_of(d_.advisory.local().held()))
    d_.opens.set_lock_unchecked(lock.handle, true);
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

    if (!d_.stop_lock_holders) break;  // the holder would go on beside its standby
    useless = find_useless_locks();
    if (useless.empty()) break;
    for (const LockedHandle& lock : d_.opens.handles_of(useless, d_.advisory.local().origins())) {
      ETCFS_LOG_WARN("giving up an advisory lock, because its holder has lost changes",
                     log::field("ino", lock.ino.v));
      metrics::add(metrics::Counter::kLostLocks);
      d_.opens.note_lock_loss(lock, d_.stop_lock_holders);
    }
  }
  for (const auto& [handle, file] : d_.opens.handles()) d_.opens.set_lock_unchecked(handle, false);
  record_failures();
  return all_found;
}

std::map<Handle, Ino> HolderStopper::new_failures() const {
  std::map<Handle, Ino> failed;
  for (const auto& [handle, file] : d_.opens.handles())
    if (file.new_failure) failed.emplace(handle, file.ino);
  return failed;
}

void HolderStopper::record_failures() {
  const std::map<Handle, Ino> failed = new_failures();
  for (const auto& [handle, ino] : failed) d_.opens.note_failure_handled(handle);
  if (!d_.processes || failed.empty()) return;
  for (const auto& [handle, sharers] : d_.processes->descriptors(failed))
    for (const ProcessDescriptor& sharer : sharers)
      if (is_identified(sharer.process)) d_.opens.note_failed_for(id_of(sharer.process), handle);
}

// A script relies on the changes of its commands, unless it sees them fail.
std::set<ProcessId> HolderStopper::find_losers() const {
  std::set<ProcessId> losers;
  for (const ProcessRef& author : lost_changes_)
    for (const Process::Member& member : author->lineage) {
      if (killed_.contains(member.id.pid) || barred_.contains(member.id.pid)) break;
      losers.insert(member.id);
    }
  return losers;
}

std::vector<LegacyLock> HolderStopper::find_useless_locks() {
  std::vector<LegacyLock> locks = d_.advisory.local().held();
  const std::map<Handle, Ino> failed = new_failures();
  if (!d_.processes || locks.empty() ||
      (failed.empty() && lost_changes_.empty() && barred_.empty()))
    return {};

  const std::vector<LockedHandle> locked =
      d_.opens.handles_of(locks, d_.advisory.local().origins());
  std::map<Handle, Ino> wanted = failed;
  for (const LockedHandle& lock : locked) wanted.emplace(lock.handle, lock.ino);
  DescriptorsByHandle sharers = d_.processes->descriptors(wanted);
  std::set<std::int32_t> failing;
  for (const auto& [handle, ino] : failed)
    for (const ProcessDescriptor& sharer : sharers[handle]) failing.insert(sharer.pid);

  const std::set<ProcessId> losers = find_losers();
  std::set<std::pair<Ino, std::uint64_t>> useless;
  for (const LockedHandle& lock : locked)
    for (const LockedHandle::Owner& owner : lock.owners)
      if (is_useless(holders_of({&owner, 1}, sharers[lock.handle]), failing, losers))
        useless.emplace(lock.ino, owner.id);
  std::erase_if(locks, [&](const LegacyLock& l) {
    return !useless.contains({l.ino, l.lock.owner});
  });
  return locks;
}

// A holder that is stopped already counts as crashed, which takes no lock from the other holders.
bool HolderStopper::is_useless(std::span<const ProcessDescriptor> holders,
                               const std::set<std::int32_t>& failing,
                               const std::set<ProcessId>& losers) const {
  bool barred = false, working = false;
  for (const ProcessDescriptor& holder : holders) {
    if (killed_.contains(holder.pid)) continue;
    if (barred_.contains(holder.pid))
      barred = true;
    else if (failing.contains(holder.pid) || losers.contains(id_of(holder.process)))
      return true;
    else
      working = true;
  }
  return barred && !working;
}

}  // namespace etcfs::fs
