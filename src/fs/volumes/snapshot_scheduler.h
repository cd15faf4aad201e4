// SnapshotScheduler: takes and removes the snapshots that the schedules of volumes ask for
// (docs/architecture/retention.md). All functions block.
#pragma once

#include "fs/snapshots/snapshot_creator.h"
#include "fs/snapshots/snapshot_remover.h"
#include "fs/volumes/volume_editor.h"
#include "volume/schedule_rules.h"

namespace etcfs::fs {

class SnapshotScheduler {
 public:
  struct Deps {
    Lifecycle& lifecycle;
    const RecordReader& reader;
    const StoreLimits& limits;
    const volume::Catalog& catalog;
    const GuardedWriter& writer;
    const JobBoard& board;
    SnapshotCreator& creator;
    const SnapshotRemover& snapshots;
    const VolumeEditor& editor;
    std::function<bool()> read_only;  // then this node runs no schedule
    std::chrono::seconds hour;
  };
  explicit SnapshotScheduler(Deps deps) : d_(std::move(deps)) {}

  // The background fiber. Each hour it puts the `schedule` job, if some volume has work.
  void run();
  // One round through all volumes, for a job that this node owns.
  Result<void> run_round(const StoredJob& job);
  // Changes a volume's schedule and applies it. Adds the new and the removed snapshots to `reply`.
  Result<VolumeEditor::Edited> set(const meta::ControlRequest& request, Task& task,
                                   meta::ControlReply& reply) const;

 private:
  // Records that have been read before. Only their holds may be out of date.
  using Known = std::map<SnapshotId, meta::Snapshot>;
  struct State {
    VolumeId id;
    volume::Stored<meta::Volume> volume;
    volume::ScheduledSnapshots snapshots;
  };

  std::uint64_t current_hour() const;
  Result<bool> offer_round() const;  // returns whether there is a round, or work for one
  // The lineages of the volumes with a snapshot to take or to remove.
  Result<std::vector<VolumeId>> find_work(Known& known) const;
  // Returns how many of them have failed.
  Result<std::size_t> apply_all(std::span<const VolumeId> lineages, Known& known) const;

  // The expired snapshots, without those that may have the last readable version of a file.
  Result<std::vector<SnapshotId>> removable(VolumeId id, meta::Schedule schedule,
                                            const volume::ScheduledSnapshots& snapshots,
                                            const Known& known) const;
  Result<State> read_state(VolumeId lineage, Known& known) const;
  Result<void> take(VolumeId lineage, Known& known, Task& task,
                    std::vector<meta::SnapshotInfo>& changes) const;
  Result<void> prune(VolumeId lineage, Known& known, Task& task,
                     std::vector<meta::SnapshotInfo>& changes) const;

  const Deps d_;
};

}  // namespace etcfs::fs
