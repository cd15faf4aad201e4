// VolumeRemover: takes a volume out of the tree, and later deletes its inodes under the ordinary
// locks (docs/protocol/volumes.md). All functions block.
#pragma once

#include "fs/lifetime/orphan_reaper.h"
#include "fs/snapshots/snapshot_remover.h"
#include "fs/volumes/volume_entries.h"

namespace etcfs::fs {

class VolumeRemover {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const RecordStore& store;
    const volume::Catalog& catalog;
    OperationRunner& runner;
    InodeDeleter& deleter;
    OrphanReaper& reaper;
    JobBoard& board;
    const SnapshotRemover& snapshots;
    const VolumeEntries& entries;
  };
  explicit VolumeRemover(const Deps& deps) : d_(deps), keys_(deps.catalog.keys()) {}

  Result<void> remove(VolumeId id, bool keep_snapshots, Task& task) const;
  // One attempt at a job that this node owns. kWouldBlock: some node still uses a file.
  Result<void> reclaim(const StoredJob& job) const;

 private:
  // Deletes one inode at or below the last directory of `path`, or changes the path.
  Result<void> delete_next(Attempt& a, std::vector<Ino>& path) const;
  Result<void> delete_tree(VolumeId id) const;

  const Deps d_;
  const meta::VolumeKeys& keys_;
};

}  // namespace etcfs::fs
