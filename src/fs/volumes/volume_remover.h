// VolumeRemover: takes a volume out of the tree, and later deletes its inodes under the ordinary
// locks (docs/architecture/volumes.md). All functions block.
#pragma once

#include "fs/jobs/task.h"
#include "fs/lifetime/orphan_reaper.h"
#include "fs/quota/quota_escrow.h"
#include "fs/snapshots/snapshot_remover.h"
#include "fs/volumes/origins/origin_scheduler.h"
#include "fs/volumes/volume_editor.h"
#include "fs/volumes/volume_entries.h"
#include "meta/schema/control.h"

namespace etcfs::fs {

class VolumeRemover {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const RecordStore& store;
    const RecordReader& reader;
    StoreLimits& limits;
    const volume::Catalog& catalog;
    QuotaEscrow& escrow;
    OperationRunner& runner;
    InodeDeleter& deleter;
    OrphanReaper& reaper;
    JobBoard& board;
    const SnapshotRemover& snapshots;
    OriginScheduler& origins;
    const VolumeEditor& editor;
    const VolumeEntries& entries;
  };
  explicit VolumeRemover(const Deps& deps) : d_(deps), keys_(deps.catalog.keys()) {}

  Result<void> remove(const meta::ControlRequest& request, Task& task,
                      meta::ControlReply& reply) const;
  // One attempt at a job that this node owns. kWouldBlock: some node still uses a file.
  Result<void> reclaim(const StoredJob& job) const;

 private:
  // The volume's snapshots at a revision at which none was being created.
  struct Snapshots {
    Revision at;
    std::vector<SnapshotId> ids;
  };
  Result<Snapshots> settled_snapshots(VolumeId id, VolumeId lineage, Task& task) const;
  Result<bool> is_of_lineage(const meta::Job& intent, VolumeId id, VolumeId lineage) const;
  Result<VolumeEditor::Lock> lock(const meta::ControlRequest& request, Task& task) const;
  Result<void> check_holds(const std::vector<SnapshotId>& ids, std::set<SnapshotId>& free,
                           Task& task) const;
  Result<void> remove_entry(const meta::ControlRequest& request, const VolumeEditor::Lock& volume,
                            Task& task) const;
  Result<std::vector<meta::SnapshotInfo>> remove_snapshots(VolumeId id, VolumeId lineage,
                                                           Task& task) const;
  // Deletes one inode at or below the last directory of `path`, or changes the path.
  Result<void> delete_next(Attempt& a, std::vector<Ino>& path) const;
  Result<void> delete_tree(VolumeId id) const;

  const Deps d_;
  const meta::VolumeKeys& keys_;
};

}  // namespace etcfs::fs
