// MountGuard: a sleeping process that empties the page cache of a mount whose node ends or hangs.
//
// The kernel serves cached pages without asking, even after the connection is closed. Programs
// with open descriptors or mappings would read old bytes while other nodes change the files. The
// guard wakes when the supervisor and its serving process have both exited, in any way. It fails
// all requests with ENOTCONN, invalidates the files that the memory files list, and exits.
//
// It also wakes when the watchdog expires, a timer that the event loop keeps setting. It then
// invalidates the open files, and leaves all requests to the serving process.
#pragma once

#include <array>
#include <functional>
#include <vector>

#include "base/ids.h"
#include "base/units.h"

namespace etcfs::fuse {

// Reads the list from the memory files. No serving process may be running.
std::vector<Ino> files_with_cached_pages(const std::array<int, 2>& memory_files);

void set_watchdog(int watchdog, Time expiry);

class MountGuard {
 public:
  struct Descriptors {
    int fuse, request_journal;
    std::array<int, 2> memory;
  };
  // If the supervisor is killed and `is_held_elsewhere` returns true, the guard leaves the mount
  // alone. That function is optional and runs in the guard, without the supervisor's files.
  MountGuard(const Descriptors& descriptors, std::function<bool()> is_held_elsewhere);
  // Wakes the guard and waits a few seconds at most for it to finish.
  ~MountGuard();
  MountGuard(const MountGuard&) = delete;
  MountGuard& operator=(const MountGuard&) = delete;

  // The first serving process forks the guard, while it has one thread. The supervisor thus keeps
  // a single child, and systemd finds a single main process. Call in both processes after a fork.
  void after_fork(bool in_child);
  // Makes the guard exit without touching the mount. A live upgrade starts a new one.
  void dismiss() const;
  int watchdog() const { return watchdog_; }

 private:
  const Descriptors descriptors_;
  const std::function<bool()> is_held_elsewhere_;
  const int watchdog_;
  int socket_ = -1;        // serving processes inherit it
  int guard_socket_ = -1;  // until the guard runs
};

}  // namespace etcfs::fuse
