// SnapshotCreator: the coordinator's part in creating a snapshot (docs/architecture/volumes.md).
#pragma once

#include <deque>

#include "cluster/membership.h"
#include "fs/jobs/job_board.h"
#include "fs/snapshots/manifest_builder.h"
#include "fs/snapshots/pin_store.h"
#include "meta/schema/control.h"

namespace etcfs::fs {

class SnapshotCreator {
 public:
  struct Deps {
    const PinStore& pins;
    const cluster::Membership& membership;
    const meta::Super& super;
    const RecordReader& reader;
    const GuardedWriter& writer;
    const ManifestServices services;
    JobBoard& board;
    Nanos in_place_grace;
  };
  explicit SnapshotCreator(const Deps& deps) : d_(deps), catalog_(deps.services.catalog) {}

  struct Created {
    meta::SnapshotInfo info;
    std::unique_ptr<JobBoard::Claim> temporary;  // keeps a temporary snapshot
  };
  // After a failure the intent is abandoned, and JobRunner aborts it. Blocks.
  Result<Created> create(const meta::ControlRequest& request, Task& task,
                         std::uint64_t scheduled_hour = 0);
  // The same for each volume of the request's group. All of these snapshots appear, or none.
  Result<std::vector<meta::SnapshotInfo>> create_group(const meta::ControlRequest& request,
                                                       Task& task);

 private:
  struct Made {
    Created created;
    std::set<ArenaNo> arenas;  // in which it may pin further blocks
  };
  using Claims = std::deque<JobBoard::Claim>;

  Result<std::vector<Made>> create_each(const meta::ControlRequest& request, meta::Job job,
                                        Task& task, std::uint64_t scheduled_hour);
  Result<StoredJob> put_intent(const std::string& name, meta::Job job, Claims& claims, Task& task);
  // Reserves the number of a group's next snapshot, with a job that releases it after an abort.
  Result<void> begin_member(const StoredJob& intent, SnapshotId id) const;
  // Writes the manifest and the pins of the request's volume, as of the intent's revision.
  Result<Made> make(SnapshotId id, const StoredJob& intent, const meta::ControlRequest& request,
                    Task& task, std::uint64_t scheduled_hour) const;
  std::string subject_of(VolumeId volume) const;  // for a message; blocks
  // The intent as it is now. Fails if it has been aborted.
  Result<StoredJob> reread(const StoredJob& intent) const;
  Result<void> await_freeze(const StoredJob& intent, Task& task) const;
  Result<void> await_dead_writers(VolumeId volume, const StoredJob* intent, Task& task) const;
  // Whether that epoch has in-place marks in the volume. Volume 0 is the whole filesystem.
  Result<bool> has_marks(const NodeName& node, Epoch epoch, VolumeId volume) const;
  Result<StoredJob> fix_revision(StoredJob intent) const;
  Result<void> mark_ready(const StoredJob& intent, const std::vector<Made>& snapshots) const;

  const Deps d_;
  const volume::Catalog& catalog_;
  rt::Mutex creating_;
};

}  // namespace etcfs::fs
