#include "fuse/procfs/lease_breaker.h"

#include <fcntl.h>

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <fstream>
#include <sstream>
#include <string>
#include <thread>
#include <utility>

#include "input/mounts.h"

namespace etcfs::fuse {
namespace {

// The unbroken leases on a filesystem. The value is true for a write lease.
// A line is "1: LEASE  ACTIVE    READ  1234 00:2f:5678 0 EOF", with a hexadecimal device.
std::map<Ino, bool> read_leases(const std::string& device) {
  std::ifstream locks("/proc/locks");
  std::map<Ino, bool> leases;
  for (std::string line; std::getline(locks, line);) {
    std::istringstream fields(line);
    std::string number, kind, state, type, pid;
    fields >> number >> kind >> state >> type >> pid;
    // The type of a lease that is being broken is the one that it will have afterwards.
    if ((kind != "LEASE" && kind != "DELEG") || type == "UNLCK") continue;
    unsigned major = 0, minor = 0;
    std::uint64_t ino = 0;
    char colon = 0;
    fields >> std::hex >> major >> colon >> minor >> colon >> std::dec >> ino;
    if (!fields || input::device_name(major, minor) != device) continue;
    leases[Ino{ino}] |= type == "WRITE";
  }
  return leases;
}

}  // namespace

bool LeaseBreaker::add(Ino file, bool writes) {
  const std::lock_guard lock(mutex_);
  pending_[file] |= writes;
  return !std::exchange(running_, true);
}

void LeaseBreaker::run(const OwnMount& mount) {
  using Clock = std::chrono::steady_clock;
  // A reader of /proc/locks delays the lock calls of the whole host, so the reads are spaced.
  constexpr int kPauseFactor = 10;
  constexpr Clock::duration kMinPause = std::chrono::milliseconds(50);
  constexpr Clock::duration kMaxPause = std::chrono::milliseconds(250);
  for (;;) {
    std::map<Ino, bool> files;
    {
      const std::lock_guard lock(mutex_);
      files.swap(pending_);
      running_ = !files.empty();
    }
    if (files.empty()) return;
    const Clock::time_point begin = Clock::now();
    const std::map<Ino, bool> leases = read_leases(mount.device);
    const Clock::duration read_time = Clock::now() - begin;
    for (const auto& [ino, write_lease] : leases)
      if (const auto file = files.find(ino); file != files.end() && (file->second || write_lease))
        open_and_close(mount, ino, file->second ? O_WRONLY : O_RDONLY);
    std::this_thread::sleep_for(std::clamp(kPauseFactor * read_time, kMinPause, kMaxPause));
  }
}

}  // namespace etcfs::fuse
