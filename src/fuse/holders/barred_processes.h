// BarredProcesses: the processes that must change nothing on this mount, until they exit. They are
// journaled for a restarted daemon. No member blocks.
#pragma once

#include <map>
#include <set>

#include "base/memory_file.h"
#include "base/units.h"

namespace etcfs::fuse {

class BarredProcesses {
 public:
  BarredProcesses() = default;
  ~BarredProcesses();
  BarredProcesses(const BarredProcesses&) = delete;

  // Takes over the processes of `previous`. Both may be null.
  void open(MemoryFile* memory, const MemoryFile* previous);

  bool add(int pid);  // false: it was barred already, or has exited
  void remove(int pid);
  void add_threads(int pid, const std::set<int>& threads);
  bool kill(int pid);  // one that was added
  bool empty() const { return processes_.empty(); }
  bool contains(int pid) const { return processes_.contains(pid); }
  // Also true for an added thread that has exited, whose asynchronous writes may still wait.
  bool had_thread(int tid) const;
  // Forgets a reaped process if a new thread has the id of one of its threads.
  void forget_if_reused(int tid);
  // Forgets the processes that had exited at an earlier call, so that their numbers can be reused.
  void forget_exited();

 private:
  struct Process {
    int pidfd = -1;
    std::set<int> threads;
    bool exited = false;
    Kept kept;
  };

  MemoryFile* memory_ = nullptr;
  std::map<int, Process> processes_;
};

}  // namespace etcfs::fuse
