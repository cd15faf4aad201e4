// The calling thread's table of file descriptors.
#pragma once

#include <sched.h>
#include <unistd.h>

#include <set>

namespace etcfs {

// Makes the table a private copy. Container runtimes deny unshare() to unprivileged processes.
inline bool unshare_files() {
  return ::unshare(CLONE_FILES) == 0 || ::close_range(~0U, ~0U, CLOSE_RANGE_UNSHARE) == 0;
}

// Closes all descriptors but these and the standard ones.
inline void close_other_files(const std::set<int>& kept) {
  unsigned from = STDERR_FILENO + 1;
  for (auto next = kept.upper_bound(STDERR_FILENO); next != kept.end(); ++next) {
    const auto fd = static_cast<unsigned>(*next);
    if (from < fd) ::close_range(from, fd - 1, 0);
    from = fd + 1;
  }
  ::close_range(from, ~0U, 0);
}

}  // namespace etcfs
