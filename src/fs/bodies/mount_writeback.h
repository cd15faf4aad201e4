// MountWriteback: writes all dirty data back, without waiting for the commit.
#pragma once

#include "fs/file/file_io.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"

namespace etcfs::fs {

class MountWriteback {
 public:
  struct Deps {
    FileIo& io;
    const Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    Nanos soft_timeout;
  };
  explicit MountWriteback(const Deps& deps) : d_(deps) {}

  // Blocks. sync_all() times out behind a slow lock release. Only a soft mount may pass that on.
  Result<void> run() const {
    for (;; rt::sleep_for(10ms)) {
      const Result<void> written = d_.io.sync_all();
      if (written || written.error() != Reason::kTimeout) return written;
      if (d_.soft_timeout > Nanos{0} || d_.lifecycle.closed()) return written;
      ETCFS_CHECK(d_.lease.wait());
    }
  }

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
