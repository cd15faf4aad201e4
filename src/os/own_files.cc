#include "os/own_files.h"

#include <sched.h>
#include <unistd.h>

#include <thread>

#include "base/assert.h"
#include "os/namespace_pin.h"

namespace etcfs::os {

void close_other_files(const std::set<int>& kept) {
  unsigned from = STDERR_FILENO + 1;
  for (auto next = kept.upper_bound(STDERR_FILENO); next != kept.end(); ++next) {
    const auto fd = static_cast<unsigned>(*next);
    if (from < fd) ::close_range(from, fd - 1, 0);
    from = fd + 1;
  }
  ::close_range(from, ~0U, 0);
}

void keep_only_files(const std::set<int>& kept) {
  // Container runtimes deny unshare() to unprivileged processes.
  ETCFS_ASSERT(::unshare(CLONE_FILES) == 0 || ::close_range(~0U, ~0U, CLOSE_RANGE_UNSHARE) == 0);
  close_other_files(kept);
  pin_mount_namespace();
}

void run_with_files(const std::set<int>& kept, const std::function<void()>& work) {
  std::thread([&] {
    keep_only_files(kept);
    work();
    ::close_range(STDERR_FILENO + 1, ~0U, 0);  // join() returns before the kernel would do this
  }).join();
}

}  // namespace etcfs::os
