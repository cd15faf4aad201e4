// LockHolders stops the processes that hold an advisory lock which this node has lost
// (docs/architecture/rejoin.md).
#pragma once

#include <functional>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "fs/durability/losses.h"
#include "fuse/holders/barred_processes.h"
#include "fuse/holders/descriptor_search.h"
#include "fuse/holders/lost_locks.h"
#include "fuse/holders/process_table.h"

namespace etcfs::fuse {

class LockHolders {
 public:
  LockHolders(rt::Runtime& runtime, LostLocks policy)
      : policy_(policy), search_(runtime), processes_(runtime, search_) {}

  void open(MemoryFile* memory, const MemoryFile* previous) {
    barred_.open(memory, previous);
    processes_.open(memory, previous);
  }
  void set_mount(std::string device) { search_.set_mount(std::move(device)); }
  fs::Processes& processes() { return processes_; }

  // Call this while the session runs but serves nothing. `is_closing` says whether the kernel has
  // begun to close a descriptor. Blocks.
  fs::StoppedHolders stop(const std::vector<fs::LockedHandle>& locks,
                          const std::function<bool(fs::Handle)>& is_closing);

  // False if bars() is false for every thread.
  bool active() const { return !barred_.empty() || !lost_.empty(); }
  // Whether the thread must change nothing. Blocks to examine a process that it has not seen, which
  // may have inherited the descriptor since.
  bool bars(int tid);
  void note_closed(fs::Handle handle) {
    lost_.erase(handle);
    spared_.erase(handle);
  }

 private:
  // The descriptor of a lost POSIX lock, which only the descendants of its holders must not use.
  struct Spared {
    std::vector<fs::ProcessRef> holders;
    std::set<std::int32_t> sharers;
  };

  // Both return whether they have stopped a process that was not stopped before.
  // `found` is added to `sharers`, which has the results of the earlier searches.
  bool stop_holders(const fs::LockedHandle& lock, std::span<const fs::ProcessDescriptor> found,
                    std::vector<fs::ProcessDescriptor>& sharers, fs::StoppedHolders& stopped);
  bool stop_process(const fs::ProcessDescriptor& holder, Ino file, fs::StoppedHolders& stopped);
  bool has_barred_ancestor(const fs::ProcessRef& process, const Spared& spared) const;
  void forget_old_answers();

  const LostLocks policy_;
  DescriptorSearch search_;
  ProcessTable processes_;
  BarredProcesses barred_;
  std::map<fs::Handle, Ino> lost_;  // until they are closed
  std::map<fs::Handle, Spared> spared_;
  std::set<int> cleared_;  // threads that had none of them lately
  Time next_cleanup_{};
};

}  // namespace etcfs::fuse
