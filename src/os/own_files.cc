#include "os/own_files.h"

#include <sched.h>
#include <unistd.h>

#include <thread>

#include "base/assert.h"
#include "base/descriptors.h"
#include "os/namespace_pin.h"

namespace etcfs::os {

void keep_only_files(const std::set<int>& kept) {
  ETCFS_ASSERT(unshare_files());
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
