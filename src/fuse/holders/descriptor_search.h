// DescriptorSearch finds the processes that have files of this mount open.
//
// /proc shows a descriptor's inode but not its FUSE handle, and two opens of one file must be told
// apart. A thread therefore borrows the descriptor with pidfd_getfd(2) and sends kHandleIoctl,
// which the session answers in every state. That needs Linux 5.6 and the right to trace the
// process.
#pragma once

#include <sys/ioctl.h>

#include <memory>
#include <set>
#include <string>
#include <vector>

#include "fs/types.h"
#include "rt/rt.h"

namespace etcfs::fuse {

inline constexpr unsigned kHandleIoctl = _IOR(0xEF, 0x7f, fs::Handle);

struct FoundDescriptor {
  int pid = 0, number = 0;
  Ino ino;
  fs::Handle handle = 0;  // 0: it could not be asked
  bool writes = false;
};

class DescriptorSearch {
 public:
  explicit DescriptorSearch(rt::Runtime& runtime);
  ~DescriptorSearch();

  void set_mount(std::string device) { device_ = std::move(device); }  // "major:minor"

  // All block. An empty `pids` means every visible process but this one.
  std::vector<FoundDescriptor> list(std::set<int> pids);
  void ask_handles(std::vector<FoundDescriptor>& descriptors);
  std::vector<Ino> shared_mappings(int pid);

 private:
  struct Threads;

  std::string device_;
  std::shared_ptr<Threads> threads_;
};

}  // namespace etcfs::fuse
