#include "fuse/holders/lock_holders.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"

namespace etcfs::fuse {
namespace {

// An exiting process has no descriptors in /proc. KillWatch lets it reach its last close by then.
constexpr Nanos kExitPatience = 2s, kExitPoll = 20ms;
constexpr Nanos kCleanupInterval = 2s;

}  // namespace

fs::StoppedHolders LockHolders::stop(const std::vector<fs::LockedHandle>& locks,
                                     const std::function<bool(fs::Handle)>& is_closing) {
  std::set<fs::Handle> unfound;
  for (const fs::LockedHandle& lock : locks) {
    lost_[lock.handle] = lock.ino;
    if (lock.spared)
      spared_.try_emplace(lock.handle);
    else
      spared_.erase(lock.handle);
    if (lock.holders_pending) unfound.insert(lock.handle);
  }
  cleared_.clear();
  fs::StoppedHolders stopped;
  fs::DescriptorsByHandle seen;  // includes the owners of POSIX locks after their death
  // A holder may fork between the search and the signal. One that lives on meets bars().
  for (bool again = !unfound.empty(); std::exchange(again, false);) {
    fs::DescriptorsByHandle found = processes_.descriptors(lost_);
    for (const auto& [handle, sharers] : found) unfound.erase(handle);
    for (const fs::LockedHandle& lock : locks)
      if (!lock.spared && stop_holders(lock, found[lock.handle], seen[lock.handle], stopped))
        again = policy_ == LostLocks::kKill;
  }
  for (const auto& [handle, spared] : spared_) stopped.spared.insert(handle);
  for (const Time deadline = rt::now() + kExitPatience;; rt::sleep_for(kExitPoll)) {
    std::erase_if(unfound, is_closing);
    if (unfound.empty() || rt::now() >= deadline) break;
  }
  for (const fs::Handle handle : unfound) {
    ETCFS_LOG_ERROR(
        "cannot find the process that holds a lost advisory lock, so every descriptor that is open "
        "for writing fails; restart the programs that use this mount",
        log::field("ino", lost_[handle].v));
    metrics::add(metrics::Counter::kHoldersUnidentified);
  }
  stopped.unidentified = !unfound.empty();
  // The requests that have waited come first, also those of processes that have exited since.
  next_cleanup_ = rt::now() + kCleanupInterval;
  return stopped;
}

bool LockHolders::stop_holders(const fs::LockedHandle& lock,
                               std::span<const fs::ProcessDescriptor> found,
                               std::vector<fs::ProcessDescriptor>& sharers,
                               fs::StoppedHolders& stopped) {
  const bool first_search = sharers.empty();
  sharers.insert(sharers.end(), found.begin(), found.end());
  std::vector<fs::ProcessDescriptor> holders = fs::holders_of(lock.owners, sharers);
  const bool spares = holders.size() < sharers.size();
  std::erase_if(holders, [found](const fs::ProcessDescriptor& holder) {
    return std::ranges::count(found, holder.pid, &fs::ProcessDescriptor::pid) == 0;
  });
  if (spares) {
    // An owner that the search has missed may still be running.
    for (const fs::LockedHandle::Owner& owner : lock.owners)
      if (first_search && fs::id_of(owner.taker).pid == owner.pid)
        holders.push_back({.pid = owner.pid, .process = owner.taker, .number = -1});
    Spared& spared = spared_[lock.handle];
    for (const fs::ProcessDescriptor& sharer : found) spared.sharers.insert(sharer.pid);
    for (const fs::ProcessDescriptor& holder : holders)
      if (fs::is_identified(holder.process)) spared.holders.push_back(holder.process);
  }
  bool any = false;
  for (const fs::ProcessDescriptor& holder : holders)
    any |= stop_process(holder, lock.ino, stopped);
  return any;
}

bool LockHolders::stop_process(const fs::ProcessDescriptor& holder, Ino file,
                               fs::StoppedHolders& stopped) {
  barred_.forget_if_reused(holder.pid);
  if (!barred_.add(holder.pid)) return false;
  if (search_.is_reused(fs::id_of(holder.process))) {  // after add(), whose pidfd gets the signal
    barred_.remove(holder.pid);
    return false;
  }
  cleared_.clear();
  const ProcessDetails details = search_.details(holder.pid, holder.number);
  barred_.add_threads(holder.pid, details.threads);
  std::vector<FoundDescriptor> writers = search_.list({holder.pid});
  std::erase_if(writers, [](const FoundDescriptor& d) { return !d.writes; });
  const bool killed = policy_ == LostLocks::kKill && barred_.kill(holder.pid);
  ETCFS_LOG_ERROR(killed ? "killed a process whose advisory lock was lost"
                         : "a process has lost its advisory lock, and its changes fail from now on",
                  log::field("pid", holder.pid), log::field("command", details.command),
                  log::field("ino", file.v), log::field("path", details.path));
  metrics::add(killed ? metrics::Counter::kHoldersKilled : metrics::Counter::kHoldersBarred);
  (killed ? stopped.killed : stopped.barred).push_back(holder.pid);
  if (killed) {
    for (const FoundDescriptor& writer : writers) stopped.abandoned.push_back(writer.ino);
    return true;
  }
  search_.ask_handles(writers);
  for (const FoundDescriptor& writer : writers) stopped.handles.push_back(writer.handle);
  for (const Ino ino : search_.shared_mappings(holder.pid)) stopped.mapped.push_back(ino);
  return true;
}

bool LockHolders::has_barred_ancestor(const fs::ProcessRef& process, const Spared& spared) const {
  const auto may_be_ancestor = [&](const fs::ProcessRef& holder) {
    return fs::may_descend(process, holder, spared.sharers);
  };
  return !fs::is_identified(process) || std::ranges::any_of(spared.holders, may_be_ancestor) ||
         std::ranges::any_of(process->lineage, [this](const fs::Process::Member& member) {
           return barred_.contains(member.id.pid);
         });
}

bool LockHolders::bars(int tid) {
  forget_old_answers();
  if (tid == 0 || cleared_.contains(tid)) return false;
  barred_.forget_if_reused(tid);
  if (barred_.had_thread(tid)) return true;
  const std::map<fs::Handle, Ino> lost = lost_;  // they may be closed during the search
  if (const int pid = lost.empty() ? 0 : search_.process_of(tid); pid != 0)
    for (const auto& [handle, own] : processes_.descriptors_of({pid}, lost)) {
      if (!lost_.contains(handle)) continue;
      if (spared_.contains(handle) && !has_barred_ancestor(own.front().process, spared_.at(handle)))
        continue;
      fs::StoppedHolders inherited;  // from a process that was stopped, so they have failed already
      stop_process(own.front(), lost.at(handle), inherited);
      return true;
    }
  if (barred_.had_thread(tid)) return true;  // since the search began
  cleared_.insert(tid);
  return false;
}

void LockHolders::forget_old_answers() {
  if (rt::now() < next_cleanup_) return;
  next_cleanup_ = rt::now() + kCleanupInterval;
  cleared_.clear();
  barred_.forget_exited();
  // A holder that was not killed may have left children.
  if (barred_.empty() && policy_ == LostLocks::kKill)
    for (const auto& [handle, spared] : std::exchange(spared_, {})) lost_.erase(handle);
}

}  // namespace etcfs::fuse
