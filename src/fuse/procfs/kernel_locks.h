// The locks and leases that the kernel keeps without telling FUSE.
#pragma once

#include <string>
#include <vector>

#include "base/ids.h"

namespace etcfs::fuse {

struct KernelLock {
  enum class Kind { kLease, kFlock };
  Kind kind = Kind::kFlock;
  Ino ino;
  bool exclusive = false, waits = false;
  int pid = 0;
};

struct KernelLockTable {
  std::vector<KernelLock> on_device;
  std::size_t lines = 0;  // of the whole host
};

// Those on the filesystem MAJOR:MINOR. Reads /proc/locks, which blocks the thread and delays the
// lock calls of the whole host.
KernelLockTable read_kernel_locks(const std::string& device);

}  // namespace etcfs::fuse
