#include "fuse/holders/lock_holders.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "fuse/caller_info.h"
#include "meta/schema/volumes.h"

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
    if (lock.holders_pending) unfound.insert(lock.handle);
  }
  cleared_.clear();
  fs::StoppedHolders stopped;
  // A holder may fork between the search and the signal. One that lives on meets bars().
  for (bool again = !unfound.empty(); std::exchange(again, false);) {
    for (const FoundDescriptor& holder : find_holders({})) {
      unfound.erase(holder.handle);
      if (holder.handle == 0 || !barred_.add(holder.pid)) continue;
      stop_process(holder, stopped);
      again = policy_ == LostLocks::kKill;
    }
  }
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

// Includes the descriptors of those files whose handle is unknown.
LockHolders::Descriptors LockHolders::find_holders(std::set<int> pids) {
  Descriptors found = search_.list(std::move(pids));
  std::set<Ino> files;
  for (const auto& [handle, ino] : lost_) files.insert(ino);
  // /proc shows another inode number for a file in a snapshot.
  if (std::ranges::none_of(files, [](Ino ino) { return meta::in_snapshots(ino); }))
    std::erase_if(found, [&](const FoundDescriptor& d) { return !files.contains(d.ino); });
  search_.ask_handles(found);
  std::erase_if(found, [this](const FoundDescriptor& d) {
    return d.handle != 0 && !lost_.contains(d.handle);
  });
  return found;
}

void LockHolders::stop_process(const FoundDescriptor& holder, fs::StoppedHolders& stopped) {
  const std::string command = command_name(holder.pid);
  const std::string path = descriptor_path(holder.pid, holder.number);
  Descriptors writers = search_.list({holder.pid});
  std::erase_if(writers, [](const FoundDescriptor& d) { return !d.writes; });
  const bool killed = policy_ == LostLocks::kKill && barred_.kill(holder.pid);
  ETCFS_LOG_ERROR(killed ? "killed a process whose advisory lock was lost"
                         : "a process has lost its advisory lock, and its changes fail from now on",
                  log::field("pid", holder.pid), log::field("command", command),
                  log::field("ino", holder.ino.v), log::field("path", path));
  metrics::add(killed ? metrics::Counter::kHoldersKilled : metrics::Counter::kHoldersBarred);
  if (killed) {
    for (const FoundDescriptor& writer : writers) stopped.abandoned.push_back(writer.ino);
    return;
  }
  search_.ask_handles(writers);
  for (const FoundDescriptor& writer : writers) stopped.handles.push_back(writer.handle);
  for (const Ino ino : search_.shared_mappings(holder.pid)) stopped.mapped.push_back(ino);
}

bool LockHolders::bars(int tid) {
  barred_.forget_if_reused(tid);
  if (barred_.had_thread(tid)) return true;
  forget_old_answers();
  if (tid == 0 || cleared_.contains(tid)) return false;
  const int pid = process_of(tid);
  if (pid == 0) return false;
  barred_.forget_if_reused(pid);
  if (barred_.contains(pid)) return true;
  for (const FoundDescriptor& holder : lost_.empty() ? Descriptors() : find_holders({pid})) {
    if (holder.handle == 0) continue;
    fs::StoppedHolders inherited;  // from a process that was stopped, so they have failed already
    if (barred_.add(pid)) stop_process(holder, inherited);
    return true;
  }
  cleared_.insert(tid);
  return false;
}

void LockHolders::forget_old_answers() {
  if (rt::now() < next_cleanup_) return;
  next_cleanup_ = rt::now() + kCleanupInterval;
  cleared_.clear();
  barred_.forget_exited();
}

}  // namespace etcfs::fuse
