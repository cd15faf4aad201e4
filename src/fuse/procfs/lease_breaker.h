// LeaseBreaker: breaks the local leases (F_SETLEASE, NFS delegations) of files that another node is
// about to use.
//
// The kernel grants a lease without a request, and breaks it only for a local open. The breaker
// therefore looks the leases up in /proc/locks, and opens those files through its own mount.
#pragma once

#include <map>
#include <mutex>

#include "fuse/kernel_size.h"

namespace etcfs::fuse {

class LeaseBreaker {
 public:
  // Another node may read the file, or also write it. Returns true if the caller has to start
  // run(). Does not block.
  bool add(Ino file, bool writes);
  // Handles the added files until there are none. Blocks the thread, and sends requests.
  void run(const OwnMount& mount);

 private:
  std::mutex mutex_;
  std::map<Ino, bool> pending_;  // guarded by mutex_; the value is `writes`
  bool running_ = false;         // guarded by mutex_
};

}  // namespace etcfs::fuse
