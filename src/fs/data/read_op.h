// ReadOp: serves READ, in order with overlapping requests and with lock releases.
#pragma once

#include <cstdint>

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/open/open_file_table.h"
#include "fs/request/operation_runner.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class ReadOp {
 public:
  struct Deps {
    KernelCoherence& kernel;
    cluster::LockService& locks;
    FileIo& io;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    OperationRunner& runner;
  };
  explicit ReadOp(const Deps& deps) : d_(deps) {}

  Result<ReadReply> read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                         bool direct);

 private:
  // Returns true if it has blocked.
  bool read_ahead(const InodeRef& inode);

  const Deps d_;
};

}  // namespace etcfs::fs
