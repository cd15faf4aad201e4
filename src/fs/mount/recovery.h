// Recovery: passes open handles, dirty data and unreported losses from one Filesystem to the next,
// after a process restart or after fencing (docs/protocol/successor.md). Filesystem documents the
// operations.
#pragma once

#include <span>
#include <vector>

#include "cluster/lock_service.h"
#include "fs/advisory/advisory.h"
#include "fs/cache/metadata_cache.h"
#include "fs/data/refused_pages.h"
#include "fs/file/file_io.h"
#include "fs/kernel/inode_retainer.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/legacy.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/open/open_file_table.h"
#include "fs/open/open_references.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "meta/commit_stream.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class Recovery {
 public:
  struct Deps {
    const meta::Keys& keys;
    const meta::CommitStream& stream;
    cluster::LockService& locks;
    FileIo& io;
    InodeRetainer& retainer;
    Lifecycle& lifecycle;
    MetadataCache& cache;
    OpenFileTable& opens;
    OpenReferences& open_refs;
    KernelCopies& copies;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    Advisory& advisory;
    RefusedPages& refused;
  };
  explicit Recovery(const Deps& deps) : d_(deps) {}

  // The side of the ending Filesystem.
  void abandon();
  std::vector<OpenDescriptor> open_descriptors() const;
  std::vector<Ino> lost() const;
  std::vector<Ino> lost_in_this_epoch() const;

  // The side of the new one.
  void inherit(const std::vector<OpenDescriptor>& open);
  void inherit(const Legacy& legacy);
  void inherit_lost(const std::vector<Ino>& inodes);
  Result<void> restore(const Legacy& legacy);
  // In a new epoch, locks the inherited files. Other nodes read open references only with a grant,
  // so the references must be published by a release of this node. Blocks.
  void lock_open_files();

 private:
  // Replays the truncate, the data, the size and the times.
  Result<void> restore_file(const LegacyFile& file, std::span<const std::byte> buffers);

  const Deps d_;
};

}  // namespace etcfs::fs
