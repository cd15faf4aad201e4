// RangeOps: lseek, fallocate and copy_file_range. Before the last two the kernel writes back the
// dirty pages of the range, and after the reply it invalidates them.
#pragma once

#include <cstdint>

#include "fs/attributes/attribute_ops.h"
#include "fs/bodies/data_body.h"
#include "fs/data/read_op.h"
#include "fs/data/syncer.h"
#include "fs/data/write_op.h"
#include "fs/kernel/coherence.h"
#include "fs/tree.h"

namespace etcfs::fs {

class RangeOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    DataBody& body;
    const LeaseMonitor& lease;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    Syncer& syncer;
    AttributeOps& attribute_ops;
    ReadOp& read_op;
    WriteOp& write_op;
  };
  explicit RangeOps(const Deps& deps) : d_(deps) {}

  Result<std::uint64_t> lseek(Ino ino, std::uint64_t offset, SeekWhat what);
  Result<void> fallocate(const Caller& caller, Ino ino, Handle handle, int mode,
                         std::uint64_t offset, std::uint64_t length);
  // `snapshots` has the source, or is null if that is a live file.
  Result<std::uint64_t> copy_range(const Caller& caller, const CopyRange& asked,
                                   Tree* snapshots = nullptr);

 private:
  Result<void> change_range(const Caller& caller, Ino ino, const Allocation& asked);
  // A part of the range may have changed, but the kernel invalidates nothing after an error.
  void note_failure(Reason cause, Ino ino, std::uint64_t offset, std::uint64_t length);
  // The kernel sends no FSYNC after fallocate or copy_file_range.
  Result<void> sync_if_synchronous(Ino ino, Handle handle);

  const Deps d_;
};

}  // namespace etcfs::fs
