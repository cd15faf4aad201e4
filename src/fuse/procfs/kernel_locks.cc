#include "fuse/procfs/kernel_locks.h"

#include <fstream>
#include <sstream>

#include "input/mounts.h"

namespace etcfs::fuse {

// A line is "1: LEASE  ACTIVE    READ  1234 00:2f:5678 0 EOF", with a hexadecimal device. That of a
// waiter has "->" after the number.
KernelLockTable read_kernel_locks(const std::string& device) {
  std::ifstream file("/proc/locks");
  KernelLockTable table;
  for (std::string line; std::getline(file, line); table.lines++) {
    std::istringstream fields(line);
    std::string number, kind, state, type;
    KernelLock lock;
    fields >> number >> kind;
    lock.waits = kind == "->";
    if (lock.waits) fields >> kind;
    if (kind == "LEASE" || kind == "DELEG")
      lock.kind = KernelLock::Kind::kLease;
    else if (kind != "FLOCK")
      continue;
    unsigned major = 0, minor = 0;
    char colon = 0;
    fields >> state >> type >> lock.pid >> std::hex >> major >> colon >> minor >> colon >>
        std::dec >> lock.ino.v;
    // The type of a lease that is being broken is the one that it will have afterwards.
    if (!fields || type == "UNLCK" || input::device_name(major, minor) != device) continue;
    lock.exclusive = type == "WRITE";
    table.on_device.push_back(lock);
  }
  return table;
}

}  // namespace etcfs::fuse
