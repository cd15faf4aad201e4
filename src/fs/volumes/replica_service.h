// ReplicaService: serves the requests of the feature `replication`
// (docs/architecture/replication.md). All functions block.
#pragma once

#include "fs/volumes/volume_replacer.h"
#include "meta/schema/features.h"

namespace etcfs::fs {

class ReplicaService {
 public:
  struct Deps {
    const meta::Super& super;
    StoreLimits& limits;
    const GuardedWriter& writer;
    const volume::Catalog& catalog;
    SnapshotCreator& creator;
    const VolumeEditor& editor;
    const VolumeLoader& loader;
    const VolumeReplacer& replacer;
  };
  explicit ReplicaService(const Deps& deps) : d_(deps) {}

  // The last two are for what the received files may contain.
  static constexpr std::array kFeatures{meta::kFeatureReplication, meta::kFeatureVolumeChanges,
                                        meta::kFeatureRetention, meta::kFeatureAcl,
                                        meta::kFeatureInodeFlags};
  static bool serves(meta::ControlOperation operation);
  // The request's volume is a current number.
  Result<void> serve(meta::ControlRequest request, Task& task, meta::ControlReply& reply) const;
  // Gives a copy the usage of the files that it shows.
  void annotate(meta::VolumeInfo& volume) const;

 private:
  Result<void> describe(VolumeId volume, meta::ControlReply& reply) const;
  Result<void> add_snapshot(meta::ControlRequest request, Task& task,
                            meta::ControlReply& reply) const;
  Result<void> end_sending(SnapshotId id, std::int64_t taken) const;
  Result<void> set_copy(const meta::ControlRequest& request, Task& task,
                        meta::ControlReply& reply) const;
  Result<meta::SnapshotInfo> settled_content(VolumeId id, const meta::Volume& record,
                                             Task& task) const;
  Result<meta::SnapshotInfo> own_snapshot(VolumeId lineage, SnapshotId id) const;
  // Without `chosen`, the volume gets the files that it shows.
  Result<void> promote(VolumeId id, std::optional<SnapshotId> chosen, Task& task,
                       meta::ControlReply& reply) const;
  Result<void> demote(meta::ControlRequest request, Task& task, meta::ControlReply& reply) const;

  const Deps d_;
};

}  // namespace etcfs::fs
