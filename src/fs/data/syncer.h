// Syncer: the durability barriers for a file, a directory and the whole mount. All of them block.
#pragma once

#include "fs/advisory/advisory.h"
#include "fs/cache/kernel_cache.h"
#include "fs/cache/metadata_cache.h"
#include "fs/data/refused_pages.h"
#include "fs/data/split_appends.h"
#include "fs/durability/loss_ledger.h"
#include "fs/file/file_io.h"
#include "fs/handoff/release_gate.h"
#include "fs/kernel/inode_retainer.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/kernel/page_invalidator.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/open/open_file_table.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class Syncer {
 public:
  struct Deps {
    meta::CommitStream& stream;
    KernelCache& kernel;
    LossLedger* losses;  // may be null
    FileIo& io;
    InodeRetainer& retainer;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    OpenFileTable& opens;
    PageInvalidator& pages;
    const KernelCopies& copies;
    ReleaseGate& release_gate;
    RefusedPages& refused;
    SplitAppends& split_appends;
    Advisory& advisory;
    Nanos soft_timeout;
  };
  explicit Syncer(const Deps& deps) : d_(deps) {}

  Result<void> fsync(Ino ino, Handle handle, bool data_only);
  Result<void> fsyncdir(Handle handle);
  Result<void> sync();
  Result<void> syncfs();
  // Writes all dirty data back, without waiting for the commit.
  Result<void> write_back_all();

 private:
  // Recent kernels start the writeback of a FUSE mount's mapped pages before SYNCFS but do not wait
  // for it. Only a file that is open for both reading and writing can have a
  // writable shared mapping.
  void collect_mapped_pages();

  const Deps d_;
};

}  // namespace etcfs::fs
