// CreateOps: the operations that create an inode. One transaction stores the inode, its entry and
// the parent directory.
#pragma once

#include <cstdint>
#include <string_view>

#include "fs/cache/removed_inodes.h"
#include "fs/data/handle_ops.h"
#include "fs/kernel/coherence.h"
#include "fs/lifetime/file_opener.h"
#include "fs/lifetime/inode_allocator.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/store/store_limits.h"
#include "fs/store/transaction.h"

namespace etcfs::fs {

class CreateOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const RecordStore& store;
    const StoreLimits& limits;
    const RemovedInodes& removed;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    InodeWriter& writer;
    FileOpener& opener;
    InodeAllocator& allocator;
    HandleOps& handle_ops;
  };
  explicit CreateOps(const Deps& deps) : d_(deps) {}

  Result<Entry> mknod(const Caller& caller, Ino parent, std::string_view name, std::uint32_t mode,
                      std::uint64_t rdev);
  Result<Entry> mkdir(const Caller& caller, Ino parent, std::string_view name, std::uint32_t mode);
  Result<Entry> symlink(const Caller& caller, Ino parent, std::string_view name,
                        std::string_view target);
  Result<Created> create(const Caller& caller, Ino parent, std::string_view name,
                         std::uint32_t mode, int open_flags);
  Result<Created> tmpfile(const Caller& caller, Ino parent, std::uint32_t mode, int open_flags);

 private:
  struct NewEntry {
    FamilyState* dir = nullptr;
    InodeRef inode;
    StepNo step;
  };

  // With an empty name the file starts as an orphan.
  Result<NewEntry> try_create(Attempt& a, const Caller& caller, Ino parent, std::string_view name,
                              const NewInode& what);
  Result<Entry> create_entry(const Caller& caller, Ino parent, std::string_view name,
                             const NewInode& what);
  Result<Created> create_and_open(const Caller& caller, Ino parent, std::string_view name,
                                  std::uint32_t mode, int open_flags);
  Result<Created> open_existing(const Caller& caller, Ino parent, std::string_view name,
                                int open_flags);

  const Deps d_;
};

}  // namespace etcfs::fs
