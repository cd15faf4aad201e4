// Recovery: passes open handles, dirty data and unreported losses from one Filesystem to the next,
// after a process restart or after fencing (docs/architecture/successor.md). Filesystem documents
// the operations.
#pragma once

#include <vector>

#include "cluster/lock_service.h"
#include "fs/advisory/advisory.h"
#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/legacy.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/open/open_file_table.h"
#include "fs/open/open_references.h"
#include "fs/rejoin/ended_epoch.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "meta/commit_stream.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class Recovery {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const meta::Keys& keys;
    meta::CommitStream& stream;
    cluster::LockService& locks;
    FileIo& io;
    Lifecycle& lifecycle;
    MetadataCache& cache;
    OpenFileTable& opens;
    OpenReferences& open_refs;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    Advisory& advisory;
  };
  explicit Recovery(const Deps& deps) : d_(deps) {}

  // The side of the ending Filesystem.
  std::vector<OpenDescriptor> open_descriptors() const;
  std::vector<LockedHandle> locked_handles() const;
  std::vector<Ino> uncommitted_inodes() const;
  void retire(EndedEpoch& ended);

  // The side of the new one.
  void inherit_handles(const Legacy& legacy);  // and the losses that are still to be reported
  void inherit(const Legacy& legacy);
  Result<void> restore(const Legacy& legacy);
  // In a new epoch, locks the inherited files. Other nodes read open references only with a grant,
  // so the references must be published by a release of this node. Blocks.
  void lock_open_files();

 private:
  std::vector<InodeRef> dirty_files() const;
  Result<void> restore_file(const LegacyFile& file);

  const Deps d_;
};

}  // namespace etcfs::fs
