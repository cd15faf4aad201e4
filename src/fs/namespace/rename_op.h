// RenameOp: rename(2) in all its modes.
//
// It locks both directories, the moved inode and the replaced one before it changes anything.
// Moving a directory to another parent also takes the cluster-wide rename lock, so that no other
// move can invalidate the check for a cycle.
#pragma once

#include <string_view>

#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/data/name_barrier.h"
#include "fs/kernel/coherence.h"
#include "fs/lifetime/inode_allocator.h"
#include "fs/lifetime/inode_deleter.h"
#include "fs/lifetime/orphan_reaper.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/store/transaction.h"

namespace etcfs::fs {

// kLoop if `moved` is `to` or one of its ancestors. All of them are locked at once, so the depth is
// limited. A path of PATH_MAX bytes has at most 2,048 names.
Result<void> check_loop(Attempt& a, Ino moved, Ino to);

class RenameOp {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const RecordStore& store;
    const RemovedInodes& removed;
    MetadataCache& cache;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    InodeWriter& writer;
    InodeDeleter& deleter;
    OrphanReaper& reaper;
    InodeAllocator& allocator;
    const NameBarrier::Deps& barriers;
  };
  explicit RenameOp(const Deps& deps) : d_(deps) {}

  Result<void> rename(const Caller& caller, Ino parent, std::string_view name, Ino new_parent,
                      std::string_view new_name, RenameMode mode, bool whiteout);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
