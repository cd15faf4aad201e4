// DescriptorSearch finds the processes that have files of this mount open.
//
// /proc shows a descriptor's inode but not its FUSE handle, and two opens of one file must be told
// apart. A thread therefore borrows the descriptor with pidfd_getfd(2) and sends kHandleIoctl,
// which the session answers in every state. That needs Linux 5.6 and the right to trace the
// process. An F_OFD_GETLK then reveals the owner that the descriptor's OFD locks have.
#pragma once

#include <sys/ioctl.h>

#include <optional>
#include <set>
#include <string>
#include <vector>

#include "fs/durability/processes.h"
#include "fs/types.h"
#include "fuse/holders/proc_threads.h"

namespace etcfs::fuse {

inline constexpr unsigned kHandleIoctl = _IOR(0xEF, 0x7f, fs::Handle);

// The session's reply to that F_OFD_GETLK. The range encodes the request's owner.
inline fs::LockRequest owner_as_lock(std::uint64_t owner) {
  const std::uint64_t start = owner & UINT32_MAX;
  return {.type = fs::LockRequest::Type::kRead, .start = start, .end = start + (owner >> 32)};
}

struct FoundDescriptor {
  int pid = 0, number = 0;
  Ino ino;
  fs::Handle handle = 0;  // 0: it could not be asked
  bool writes = false;
  std::optional<std::uint64_t> ofd_owner;
};

struct ProcessDetails {
  std::string command, path;  // the latter of one descriptor, as the process would name it
  std::set<int> threads;
};

class DescriptorSearch {
 public:
  explicit DescriptorSearch(rt::Runtime& runtime);

  void set_mount(std::string device) { device_ = std::move(device); }  // "major:minor"

  // All block. An empty `pids` means every visible process but this one.
  std::vector<FoundDescriptor> list(std::set<int> pids);
  void ask_handles(std::vector<FoundDescriptor>& descriptors);
  std::vector<Ino> shared_mappings(int pid);
  ProcessDetails details(int pid, int descriptor);
  int process_of(int thread);        // 0: unknown
  bool is_reused(fs::ProcessId id);  // whether another process is known to have that pid now

 private:
  std::string device_;
  ProcThreads threads_;
};

}  // namespace etcfs::fuse
