// SnapshotRemover: removes snapshots, and carries out their release and settle jobs
// (docs/architecture/volumes.md). All functions block.
#pragma once

#include "block/space.h"
#include "fs/jobs/job_board.h"
#include "fs/snapshots/pin_store.h"

namespace etcfs::fs {

class SnapshotRemover {
 public:
  struct Deps {
    meta::CommitStream& stream;
    block::Space& space;
    block::GuardedDevice& device;
    const StoreLimits& limits;
    const volume::Catalog& catalog;
    const GuardedWriter& writer;
    JobBoard& board;
    const PinStore& pins;
  };
  explicit SnapshotRemover(const Deps& deps) : d_(deps), keys_(deps.catalog.keys()) {}

  // These return kNotFound if the snapshot does not exist, or has been removed before.
  // kHeld: it has a hold.
  Result<void> remove(SnapshotId id) const;
  // Makes one attempt. kConflict: it has failed, or its outcome is unknown.
  Result<void> remove_if(SnapshotId id, const meta::Compare& condition) const;
  Result<void> keep(SnapshotId id) const;  // a temporary one

  // One attempt at a job that this node owns. kConflict: its state has changed; try again.
  Result<void> expire(const StoredJob& temporary) const;
  Result<void> release(const StoredJob& job) const;
  Result<void> settle(const StoredJob& job) const;

  // Adds to `txn` the end of a volume's use of its origin.
  Result<void> drop_clone(SnapshotId origin, VolumeId volume, meta::Txn& txn) const;
  // Adds to `txn` a release job for a removed snapshot that has a clone. A job that is running
  // starts again at its end. Does not block.
  void release_again(SnapshotId id, const volume::Stored<meta::Snapshot>& snapshot,
                     meta::Txn& txn) const;
  Result<void> free_manifest(SnapshotId id, bool has_token) const;  // for the owner of that job
  // The arenas for a new settle job, which also ends the work of the one that it will replace.
  // Nothing means all.
  Result<std::optional<std::set<ArenaNo>>> arenas_to_settle(SnapshotId id,
                                                            std::set<ArenaNo> changed) const;

 private:
  Result<void> recount(const StoredJob& settle) const;
  Result<meta::Txn> removal(SnapshotId id, volume::Stored<meta::Snapshot> snapshot) const;
  Result<void> erase_token(std::uint64_t block) const;

  const Deps d_;
  const meta::VolumeKeys& keys_;
};

}  // namespace etcfs::fs
