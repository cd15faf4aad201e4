// The locks and leases that the kernel keeps without telling FUSE.
#pragma once

#include <map>
#include <string>

#include "base/ids.h"

namespace etcfs::fuse {

enum class KernelLock { kLease, kFlock };

// Those of one kind on the filesystem MAJOR:MINOR. The value is true for an exclusive one. Reads
// /proc/locks, which blocks the thread and delays the lock calls of the whole host.
std::map<Ino, bool> read_kernel_locks(const std::string& device, KernelLock wanted);

}  // namespace etcfs::fuse
