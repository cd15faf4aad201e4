// SnapshotFollower: every node's part in creating and removing snapshots. It freezes writes in
// place, closes views, reloads pins, and then acknowledges (docs/architecture/volumes.md).
#pragma once

#include "fs/data/syncer.h"
#include "fs/jobs/access_follower.h"
#include "fs/jobs/job_board.h"
#include "fs/request/forced_sync.h"
#include "fs/snapshots/snapshot_repairer.h"

namespace etcfs::fs {

class SnapshotFollower {
 public:
  struct Deps {
    block::Space& space;
    block::GuardedDevice& device;
    FileIo& io;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    ForcedSync& forced_sync;
    Syncer& syncer;
    JobBoard& board;
    SnapshotViews& views;
    const SnapshotRepairer& repairer;
    const AccessFollower& access;
    QuotaLedger& quota;
  };
  explicit SnapshotFollower(const Deps& deps) : d_(deps) {}

  // After JobBoard::load(), and before the first write. Does not block.
  void start();

 private:
  void run();
  Result<void> follow();
  // Does nothing unless this intent is current and its revision is still to be chosen.
  void begin_cut(Revision intent);
  // Runs in a fiber of its own, because it may wait for a writer that waits for the abort.
  void freeze(Revision intent, const std::vector<VolumeId>& volumes);
  Result<void> follow_pins(std::span<const StoredJob> jobs, const StoredJob* intent);

  const Deps d_;
  // Intents are identified by the revision that created them. 0: none.
  Revision intent_, frozen_for_, cut_for_;
  Revision seen_, reloaded_;                // revisions of the board
  std::optional<SnapshotId> unfinished_;    // its creation has stopped writes in place
  std::optional<Revision> awaited_access_;  // that AccessFollower has yet to apply
  bool freeze_ended_ = false, postponed_ = false;
};

}  // namespace etcfs::fs
