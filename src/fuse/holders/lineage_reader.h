// LineageReader reads the ancestors of a process from /proc. Any thread but the event loop's may
// call it: /proc/PID/stat blocks during an execve(2), which may wait for this mount.
#pragma once

#include <map>
#include <mutex>
#include <optional>

#include "fs/durability/processes.h"

namespace etcfs::fuse {

// The thread's process, or 0.
std::int32_t read_process_id(std::int32_t thread);

class LineageReader {
 public:
  // Unidentified if the thread is gone or invisible. Nothing for a thread of the kernel, which
  // works for others.
  std::optional<fs::Process> read(std::int32_t thread, Time now);
  std::vector<fs::ProcessRef> read_all(Time now);
  static fs::ProcessId read_id(std::int32_t pid);  // empty if the process is gone

 private:
  struct Facts {
    fs::ProcessId id;
    std::int32_t parent = 0, session = 0;
    std::uint64_t cgroup = 0;
    bool is_init = false;  // of a pid namespace
    bool is_kernel_thread = false;
    std::string command;
  };

  static std::optional<Facts> read_facts(std::int32_t pid);
  std::optional<Facts> read_ancestor(std::int32_t pid, Time now);
  bool is_own_cgroup(std::uint64_t cgroup, Time now);
  std::optional<fs::Process> try_read(std::int32_t pid, Time now);

  std::mutex mutex_;
  // Guarded by mutex_. New processes mostly have the same ancestors.
  std::map<std::int32_t, Facts> ancestors_;
  Time expires_{};
};

}  // namespace etcfs::fuse
