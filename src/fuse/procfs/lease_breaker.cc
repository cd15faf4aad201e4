#include "fuse/procfs/lease_breaker.h"

#include <fcntl.h>

#include <algorithm>
#include <chrono>
#include <thread>
#include <utility>

#include "fuse/procfs/kernel_locks.h"

namespace etcfs::fuse {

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
    std::map<Ino, bool> leases;
    for (const KernelLock& lock : read_kernel_locks(mount.device).on_device)
      if (lock.kind == KernelLock::Kind::kLease && !lock.waits) leases[lock.ino] |= lock.exclusive;
    const Clock::duration read_time = Clock::now() - begin;
    for (const auto& [ino, write_lease] : leases)
      if (const auto file = files.find(ino); file != files.end() && (file->second || write_lease))
        open_and_close(mount, ino, file->second ? O_WRONLY : O_RDONLY);
    std::this_thread::sleep_for(std::clamp(kPauseFactor * read_time, kMinPause, kMaxPause));
  }
}

}  // namespace etcfs::fuse
