// WriteOp: serves WRITE.
#pragma once

#include <cstdint>
#include <span>

#include "fs/cache/metadata_cache.h"
#include "fs/durability/loss_ledger.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/open/open_file_table.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class WriteOp {
 public:
  struct Deps {
    KernelCoherence& kernel;
    FileIo& io;
    LeaseMonitor& lease;
    MetadataCache& cache;
    ReplyCache& reply_cache;
    SnapshotCut& cut;
    OperationRunner& runner;
    InodeWriter& writer;
  };
  explicit WriteOp(const Deps& deps) : d_(deps) {}

  Result<std::size_t> write(const Caller& caller, Ino ino, Handle handle, std::uint64_t offset,
                            std::span<const std::byte> data, WriteFlags flags,
                            block::Buffer* buffer);

 private:
  Result<InodeRef> lock(KernelCoherence::Write& request, Ino ino, bool mapped);

  const Deps d_;
};

}  // namespace etcfs::fs
