// WriteOp: serves WRITE.
#pragma once

#include <cstdint>
#include <span>

#include "fs/bodies/data_body.h"
#include "fs/data/syncer.h"
#include "fs/kernel/coherence.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/routing/router.h"

namespace etcfs::fs {

class WriteOp {
 public:
  struct Deps {
    KernelCoherence& kernel;
    DataBody& body;
    const LeaseMonitor& lease;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    Router& router;
    Syncer& syncer;
  };
  explicit WriteOp(const Deps& deps) : d_(deps) {}

  Result<std::size_t> write(const Caller& caller, Ino ino, Handle handle, std::uint64_t offset,
                            std::span<const std::byte> data, WriteFlags flags,
                            block::Buffer* buffer);

 private:
  Result<std::size_t> route(const Caller& caller, Ino ino, Handle handle,
                            KernelCoherence::Write& request, WriteRequest& w,
                            block::Buffer* buffer);
  Result<std::size_t> write_here(const Caller& caller, Ino ino, Handle handle,
                                 KernelCoherence::Write& request, WriteRequest& w,
                                 block::Buffer* buffer);
  Result<InodeRef> lock(KernelCoherence::Write& request, Ino ino, bool mapped);

  const Deps d_;
};

}  // namespace etcfs::fs
