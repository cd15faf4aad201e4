// HandleOps: open, close and advisory locks of files. Filesystem documents the operations.
#pragma once

#include <cstdint>

#include "fs/advisory/advisory.h"
#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifetime/file_opener.h"
#include "fs/open/open_file_table.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"

namespace etcfs::fs {

class HandleOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    FileIo& io;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    Advisory& advisory;
    InodeWriter& writer;
    FileOpener& opener;
  };
  explicit HandleOps(const Deps& deps) : d_(deps) {}

  Result<OpenReply> open(const Caller& caller, Ino ino, int open_flags);
  Result<void> flush(Ino ino, Handle handle, std::uint64_t lock_owner);
  Result<void> release(Ino ino, Handle handle, std::uint64_t flock_owner);
  Result<LockRequest> getlk(Ino ino, const LockRequest& request);
  Result<void> setlk(const Caller& caller, Ino ino, Handle handle, const LockRequest& request,
                     bool wait);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
