// VolumeService: checks control requests (meta/schema/control.h), and passes each to its class.
#pragma once

#include "fs/jobs/job_waits.h"
#include "fs/quota/quota_escrow.h"
#include "fs/snapshots/snapshot_creator.h"
#include "fs/snapshots/snapshot_repairer.h"
#include "fs/snapshots/unverified_reader.h"
#include "fs/volumes/hold_keeper.h"
#include "fs/volumes/owner_limits.h"
#include "fs/volumes/replica_service.h"
#include "fs/volumes/snapshot_scheduler.h"
#include "fs/volumes/volume_changes.h"
#include "fs/volumes/volume_editor.h"
#include "fs/volumes/volume_loader.h"
#include "fs/volumes/volume_remover.h"

namespace etcfs::fs {

class VolumeService {
 public:
  struct Deps {
    const meta::Super& super;
    meta::CommitStream& stream;
    const LeaseMonitor& lease;
    StoreLimits& limits;
    const VolumeEditor& editor;
    const volume::Catalog& catalog;
    QuotaEscrow& escrow;
    const OwnerLimits& owners;
    OperationRunner& runner;
    const JobWaits& waits;
    SnapshotCreator& creator;
    const SnapshotRemover& snapshots;
    const HoldKeeper& holds;
    const SnapshotScheduler& scheduler;
    const VolumeLoader& loader;
    const VolumeRemover& remover;
    const VolumeChanges& changes;
    const ReplicaService& replicas;
    SnapshotRepairer& repairer;
    const UnverifiedReader& unverified;
    std::function<bool()> read_only;
  };
  explicit VolumeService(Deps deps) : d_(std::move(deps)) {}

  // The temporary snapshots of one client.
  using Temporaries = std::vector<std::unique_ptr<JobBoard::Claim>>;

  // Blocks.
  meta::ControlReply serve(const meta::ControlRequest& request, Task& task,
                           Temporaries& temporaries) const;

 private:
  Result<void> check(const meta::ControlRequest& request) const;
  // Replaces a lineage with its number, and the reverse for a list of snapshots. With
  // `when_idle` it waits first, because the awaited request may change that number.
  Result<void> resolve(meta::ControlRequest& request, Task& task) const;
  Result<void> add_volume(Result<VolumeEditor::Edited> edited, meta::ControlReply& reply) const;
  Result<void> dispatch(const meta::ControlRequest& request, Task& task, Temporaries& temporaries,
                        meta::ControlReply& reply) const;
  Result<meta::SnapshotInfo> create_snapshot(const meta::ControlRequest& request, Task& task,
                                             Temporaries& temporaries) const;
  Result<void> change_retention(const meta::ControlRequest& request, Task& task,
                                meta::ControlReply& reply) const;
  Result<meta::VolumeInfo> resize(const meta::ControlRequest& request, Task& task) const;
  Result<meta::VolumeInfo> set(const meta::ControlRequest& request, Task& task) const;
  Result<meta::VolumeInfo> with_usage(VolumeId id, meta::Volume record) const;
  Result<void> require(std::uint64_t feature) const;
  bool lacks_fence_agent() const;
  Result<std::vector<meta::VolumeInfo>> all_volumes(Revision at) const;
  Result<meta::VolumeInfo> one_volume(const meta::ControlRequest& request, Revision at) const;
  Result<std::vector<meta::VolumeInfo>> list_volumes(const meta::ControlRequest& request) const;
  // Adds the paths, and what delays each removal. Whatever cannot be found stays empty.
  void annotate(const meta::ControlRequest& request, meta::ControlReply& reply) const;

  const Deps d_;
};

}  // namespace etcfs::fs
