#include "fs/rejoin/holder_stopper.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "fs/durability/dependents.h"

namespace etcfs::fs {

void HolderStopper::note_discarded(const Authors& authors) {
  for (const Authors::Author& author : authors.all()) {
    if (!author.process) {
      note_unknown_author();
      continue;
    }
    Time& first = lost_changes_.try_emplace(author.process, author.first).first->second;
    first = std::min(first, author.first);
  }
}

void HolderStopper::note_unknown_author() {
  if (!d_.processes) return;
  for (const ProcessRef& writer : d_.processes->earlier_writers())
    lost_changes_.try_emplace(writer, rt::now());
}

// An author may have moved to another session or cgroup since its lookup.
void HolderStopper::identify_authors() {
  d_.processes->forget_threads();
  for (const auto& [author, since] : std::map(lost_changes_)) {
    d_.processes->await(on_behalf_of(author), Processes::kRejoinPatience);
    const ProcessId id = id_of(on_behalf_of(author));
    if (!d_.refuse_dependents || id.pid == 0 || d_.processes->has_exited(id)) continue;
    const ProcessRef present = d_.processes->identify(id.pid);
    d_.processes->await(present, Processes::kRejoinPatience);
    if (id_of(present) == id) lost_changes_.try_emplace(present, since);
  }
}

void HolderStopper::bar_all_dependents() {
  if (!d_.processes) return;
  identify_authors();
  rejoined_ = rt::now();
  for (const auto& [author, since] : lost_changes_)
    if (d_.refuse_dependents) d_.processes->dependents().add(author, since, rejoined_);
  d_.processes->forget_earlier_writers();
}

// Whoever has started it sees that it, or the command that ran it, has been stopped.
bool HolderStopper::counts_as_crashed(const Process& author) const {
  for (const Process::Member& member : author.lineage) {
    if (is_stopped(member.id.pid)) return true;
    if (!d_.processes->has_exited(member.id)) break;
  }
  return false;
}

void HolderStopper::bar_dependents() {
  dependents_known_ = true;
  if (!d_.processes || !d_.refuse_dependents || lost_changes_.empty()) return;
  d_.processes->dependents().remove(rejoined_);
  std::set<std::int32_t> sessions;
  for (const auto& [author, since] : lost_changes_) {
    if (!has_service(author) || counts_as_crashed(*on_behalf_of(author))) continue;
    d_.processes->dependents().add(author, since, rejoined_);
    sessions.insert(*author->session);
  }
  for (const std::int32_t session : sessions)
    ETCFS_LOG_WARN("a service has lost changes, and its further changes fail",
                   log::field("session", session));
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

    useless = find_useless_locks();
    if (useless.empty() && !dependents_known_) {
      bar_dependents();
      useless = find_useless_locks();
    }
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
  lost_changes_.clear();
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
  for (const auto& [author, since] : lost_changes_)
    for (const Process::Member& member : author->lineage) {
      if (is_stopped(member.id.pid)) break;
      losers.insert(member.id);
    }
  return losers;
}

std::vector<LegacyLock> HolderStopper::find_useless_locks() {
  if (!d_.stop_lock_holders) return {};  // the holder would go on beside its standby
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
    else if (failing.contains(holder.pid) || losers.contains(id_of(holder.process)) ||
             (dependents_known_ && d_.processes->dependents().since(holder.process) != Time::max()))
      return true;
    else
      working = true;
  }
  return barred && !working;
}

}  // namespace etcfs::fs
