#include "fuse/procfs/kernel_locks.h"

#include <cstdint>
#include <fstream>
#include <sstream>

#include "input/mounts.h"

namespace etcfs::fuse {

// A line is "1: LEASE  ACTIVE    READ  1234 00:2f:5678 0 EOF", with a hexadecimal device.
std::map<Ino, bool> read_kernel_locks(const std::string& device, KernelLock wanted) {
  std::ifstream table("/proc/locks");
  std::map<Ino, bool> locks;
  for (std::string line; std::getline(table, line);) {
    std::istringstream fields(line);
    std::string number, kind, state, type, pid;
    fields >> number >> kind >> state >> type >> pid;
    const bool matches =
        wanted == KernelLock::kFlock ? kind == "FLOCK" : kind == "LEASE" || kind == "DELEG";
    // The type of a lease that is being broken is the one that it will have afterwards.
    if (!matches || type == "UNLCK") continue;
    unsigned major = 0, minor = 0;
    std::uint64_t ino = 0;
    char colon = 0;
    fields >> std::hex >> major >> colon >> minor >> colon >> std::dec >> ino;
    if (!fields || input::device_name(major, minor) != device) continue;
    locks[Ino{ino}] |= type == "WRITE";
  }
  return locks;
}

}  // namespace etcfs::fuse
