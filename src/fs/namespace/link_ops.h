// LinkOps: adds and removes the directory entries of existing inodes.
#pragma once

#include <string_view>

#include "fs/cache/removed_inodes.h"
#include "fs/data/name_barrier.h"
#include "fs/kernel/coherence.h"
#include "fs/lifetime/inode_deleter.h"
#include "fs/lifetime/orphan_reaper.h"
#include "fs/load/walk_requester.h"
#include "fs/open/open_file_table.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/store/store_limits.h"
#include "fs/store/transaction.h"

namespace etcfs::fs {

class LinkOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const RecordStore& store;
    const StoreLimits& limits;
    const RemovedInodes& removed;
    OpenFileTable& opens;
    WalkRequester& walks;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    InodeWriter& writer;
    InodeDeleter& deleter;
    OrphanReaper& reaper;
    const NameBarrier::Deps& barriers;
  };
  explicit LinkOps(const Deps& deps) : d_(deps) {}

  Result<Entry> link(const Caller& caller, Ino ino, Ino new_parent, std::string_view new_name);
  Result<void> unlink(const Caller& caller, Ino parent, std::string_view name);
  Result<void> rmdir(const Caller& caller, Ino parent, std::string_view name);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
