// HandleOps: open, close and advisory locks of files. Filesystem documents the operations.
#pragma once

#include <cstdint>

#include "fs/advisory/advisory.h"
#include "fs/bodies/data_body.h"
#include "fs/data/descriptor_locks.h"
#include "fs/data/shared_memory.h"
#include "fs/kernel/coherence.h"
#include "fs/lifetime/file_opener.h"
#include "fs/request/reply_cache.h"
#include "fs/routing/router.h"

namespace etcfs::fs {

class HandleOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    DataBody& body;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    Advisory& advisory;
    FileOpener& opener;
    Router& router;
    SharedMemory& shared_memory;
    Processes* processes;  // may be null
  };
  explicit HandleOps(const Deps& deps) : d_(deps) {}

  Result<OpenReply> open(const Caller& caller, Ino ino, int open_flags);
  Result<void> flush(Ino ino, Handle handle, std::uint64_t lock_owner);
  Result<void> release(Ino ino, Handle handle, std::uint64_t flock_owner);
  Result<LockRequest> getlk(Ino ino, const LockRequest& request);
  Result<void> setlk(const Caller& caller, Ino ino, Handle handle, const LockRequest& request,
                     bool wait);

 private:
  Result<OpenReply> open_here(const Caller& caller, Ino ino, int open_flags,
                              std::optional<std::uint64_t> size_at_arrival);
  Result<void> await_lease_for_grant(Ino ino, const LockRequest& request);
  LockOrigin identify_locker(Handle handle);
  void await_size(Ino ino, Handle handle);
  void refresh_size(Ino ino);

  const Deps d_;
  DescriptorLocks locks_{d_.opens, d_.advisory};
};

}  // namespace etcfs::fs
