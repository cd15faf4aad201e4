// DirectoryHolders remembers which processes may have made changes under a directory's lock, so
// that a rejoin can discard those if the lock is lost. The kernel does not name the holders, so
// each process counts that has had the directory open meanwhile, unless only to list it.
//
// It is copied from a fenced epoch into the next one. No member blocks.
#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <set>
#include <utility>
#include <vector>

#include "fs/advisory/host/host_locks.h"
#include "fs/durability/processes.h"
#include "rt/rt.h"

namespace etcfs::fs {

class DirectoryHolders {
 public:
  struct Lock {
    FlockMode mode = FlockMode::kNone;  // the strongest since the last release
    Time since = Time::max();
    std::set<ProcessRef> holders;  // null: any process
  };
  static constexpr std::int32_t kLister = -1, kUnknown = 0;

  // `opener` is a process, or one of the two constants. False: the handle is known, and stays as it
  // is. All opens of a snapshot's directory have the same handle.
  bool on_open(Ino directory, Handle handle, std::int32_t opener, Time at) {
    return opened_[directory].try_emplace(handle, Opened{opener, at}).second;
  }
  // False if the handle is unknown.
  bool on_close(Ino directory, Handle handle) {
    const auto found = opened_.find(directory);
    if (found == opened_.end() || found->second.erase(handle) == 0) return false;
    if (found->second.empty()) opened_.erase(found);
    return true;
  }
  template <class IsClosed>
  void forget_closed(IsClosed is_closed) {  // between two epochs
    for (auto& [directory, handles] : opened_)
      std::erase_if(handles, [&](const auto& handle) { return is_closed(handle.first); });
    std::erase_if(opened_, [](const auto& directory) { return directory.second.empty(); });
  }
  std::vector<Handle> handles_of(Ino directory) const {
    std::vector<Handle> handles;
    if (const auto found = opened_.find(directory); found != opened_.end())
      for (const auto& [handle, opened] : found->second) handles.push_back(handle);
    return handles;
  }

  // `thread`, unless it is 0, is known to hold the lock. `processes` may be null.
  void note_locked(Processes* processes, Ino directory, FlockMode mode, std::int32_t thread = 0) {
    if (mode == FlockMode::kNone || !opened_.contains(directory)) return;
    Lock& lock = locks_[directory];
    lock.mode = std::max(lock.mode, mode);
    const auto add = [&](std::int32_t holder) {
      const bool known = processes && holder != kUnknown && lock.holders.size() < kMaxHolders;
      lock.holders.insert(known ? processes->identify(holder) : nullptr);
    };
    if (thread != 0) add(thread);
    for (auto& [handle, opened] : opened_.at(directory)) {
      if (std::exchange(opened.counted, true)) continue;
      lock.since = std::min(lock.since, opened.at);
      if (opened.opener != kLister) add(opened.opener);
    }
  }
  // The node has only this mode now, and all earlier changes are committed.
  void note_lowered(Ino directory, FlockMode mode) {
    const auto lock = locks_.find(directory);
    if (lock == locks_.end()) return;
    lock->second.mode = std::min(lock->second.mode, mode);
    if (mode != FlockMode::kNone) return;
    locks_.erase(lock);
    if (const auto found = opened_.find(directory); found != opened_.end())
      for (auto& [handle, opened] : found->second) opened.counted = false;
  }

  const std::map<Ino, Lock>& locks() const { return locks_; }

 private:
  struct Opened {
    std::int32_t opener = kUnknown;
    Time at{};
    bool counted = false;
  };
  static constexpr std::size_t kMaxHolders = 1024;

  std::map<Ino, std::map<Handle, Opened>> opened_;
  std::map<Ino, Lock> locks_;
};

}  // namespace etcfs::fs
