// FileRevoker: the part of a lock release that concerns files: their cached pages and dirty data.
#pragma once

#include <vector>

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/durability/loss_ledger.h"
#include "fs/file/file_io.h"
#include "fs/kernel/inode_retainer.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/kernel/page_invalidator.h"
#include "fs/kernel/size_refresher.h"
#include "fs/open/open_file_table.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class FileRevoker {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    cluster::LockService& locks;
    FileIo& io;
    InodeRetainer& retainer;
    MetadataCache& cache;
    OpenFileTable& opens;
    PageInvalidator& pages;
    SizeRefresher& sizes;
    KernelCopies& copies;
  };
  explicit FileRevoker(const Deps& deps) : d_(deps) {}

  // Invalidates and writes back until no reply has cached anything new. Blocks, but not after that
  // final check, so the caller can close the gate atomically with it.
  void invalidate(FamilyState& fam, const LockRelease& release);
  // After the gate has closed: waits for running operations and writes their data back.
  void finish(FamilyState& fam, const LockRelease& release);
  // Removes the released files from the cache. Does not block.
  void forget(FamilyState& fam, const FileModes& keep);

 private:
  struct Leaving {
    std::vector<InodeRef> released, downgraded;
    bool pinned() const;
  };

  Leaving leaving(const FamilyState& fam, const LockRelease& release) const;
  bool clean(const Leaving& files) const;
  void invalidate_pages(const Leaving& files);
  void flush_files(const Leaving& files);
  void drop_unwritten(const Leaving& files);

  const Deps d_;
};

}  // namespace etcfs::fs
