// JobRunner: carries out the jobs that nobody attends to: those of this epoch without a claim, and
// those of ended epochs (docs/architecture/volumes.md).
#pragma once

#include "cluster/membership.h"
#include "fs/volumes/origins/origin_releaser.h"
#include "fs/volumes/owner_counter.h"
#include "fs/volumes/snapshot_scheduler.h"
#include "fs/volumes/volume_loader.h"
#include "fs/volumes/volume_remover.h"

namespace etcfs::fs {

class JobRunner {
 public:
  struct Deps {
    const meta::Keys& keys;
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    const block::Space& space;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    QuotaLedger& quota;
    JobBoard& board;
    OwnerCounter& owners;
    const SnapshotRemover& snapshots;
    const OriginReleaser& origins;
    SnapshotScheduler& scheduler;
    const VolumeEditor& editor;
    const VolumeLoader& loader;
    const VolumeRemover& remover;
    std::function<bool()> read_only;  // then this node takes no job over
  };
  explicit JobRunner(Deps deps) : d_(std::move(deps)) {}

  void run();  // the background fiber

 private:
  using JobId = std::pair<JobKind, Family>;  // as in JobBoard::Claim

  static JobId id_of(const StoredJob& job);
  bool is_due(const StoredJob& job);
  void work(JobId id);
  Result<void> attempt(const StoredJob& job);
  Result<void> abort(const StoredJob& intent) const;

  const Deps d_;
  std::set<JobId> running_;
  Revision intent_;  // the revision that created the last intent
  Time intent_seen_at_{};
};

}  // namespace etcfs::fs
