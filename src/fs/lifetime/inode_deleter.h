// InodeDeleter: deletes an inode with its blocks and dependent records. The caller holds its
// exclusive lock.
#pragma once

#include "cluster/lock_service.h"
#include "fs/advisory/advisory.h"
#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/file/file_io.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/open/open_file_table.h"
#include "fs/store/store_limits.h"
#include "fs/store/transaction.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class InodeDeleter {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    cluster::LockService& locks;
    const RecordStore& store;
    FileIo& io;
    RemovedInodes& removed;
    MetadataCache& cache;
    const OpenFileTable& opens;
    DirectoryPrefetcher& prefetcher;
    Advisory& advisory;
    const StoreLimits& limits;
  };
  explicit InodeDeleter(const Deps& deps) : d_(deps) {}

  // Adds the deletion of a file without links to `txn`, which must be the next one to commit.
  // Returns false and changes nothing if the file is in use or its deletion would block.
  bool try_delete(const InodeRef& inode, Transaction& txn);
  // Deletes an unused orphan of any size. Blocks. kWouldBlock: it has freed only a part, because
  // another node waits for the lock or etcd has no room.
  Result<void> delete_orphan(const InodeRef& inode);
  // Deletes an empty directory. If nothing else remains of its family, this also deletes the lock
  // and destroys `fam`. Does not block.
  void delete_directory(FamilyState& fam, Transaction& txn);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
