// Syncer: the durability barriers for a file, a directory and the whole mount. All of them block.
#pragma once

#include "fs/advisory/advisory.h"
#include "fs/bodies/mount_writeback.h"
#include "fs/cache/metadata_cache.h"
#include "fs/durability/loss_ledger.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/open/open_file_table.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class Syncer {
 public:
  struct Deps {
    KernelCoherence& kernel;
    meta::CommitStream& stream;
    LossLedger* losses;  // may be null
    FileIo& io;
    const MountWriteback& writeback;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    OpenFileTable& opens;
    Advisory& advisory;
  };
  explicit Syncer(const Deps& deps) : d_(deps) {}

  Result<void> fsync(Ino ino, Handle handle, bool data_only);
  Result<void> fsyncdir(Handle handle);
  void join_forwarded_commit(Ino file);  // precedes a direct synchronous write
  // Unlike fsync(), it leaves errors for the files' descriptors to report as well.
  Result<void> sync_files(const std::vector<Ino>& files);
  Result<void> sync();
  Result<void> syncfs();

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
