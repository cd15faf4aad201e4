// VolumeLoader: creates empty, cloned and restored volumes (docs/architecture/volumes.md).
#pragma once

#include "fs/jobs/task.h"
#include "fs/load/family_allocator.h"
#include "fs/snapshots/snapshot_remover.h"
#include "fs/snapshots/snapshot_views.h"
#include "fs/store/store_limits.h"
#include "fs/volumes/staged_files.h"
#include "fs/volumes/volume_editor.h"
#include "fs/volumes/volume_entries.h"
#include "meta/schema/control.h"

namespace etcfs::fs {

class VolumeLoader {
 public:
  struct Deps {
    const meta::Super& super;
    meta::Kv& kv;
    const meta::Guard& guard;
    const meta::CommitStream& stream;
    block::Device& device;
    const RecordReader& reader;
    StoreLimits& limits;
    const volume::Catalog& catalog;
    FamilyAllocator& family_numbers;
    JobBoard& board;
    const SnapshotRemover& snapshots;
    const VolumeEditor& editor;
    const VolumeEntries& entries;
    const StagedFiles::Deps staging;
  };
  explicit VolumeLoader(const Deps& deps) : d_(deps), keys_(deps.catalog.keys()) {}

  // For a volume that takes the place of another. It has this record, with the request's snapshot
  // as its origin, and may exceed the limits. `place` must run `extend` in the step that stores
  // the entry.
  struct Replacement {
    meta::Volume record;
    std::function<Result<void>(VolumeId id, const VolumeEntries::Extend& extend)> place;
  };

  // After a failure the load job is abandoned, and JobRunner calls purge(). Both block.
  Result<meta::VolumeInfo> load(const meta::ControlRequest& request, Task& task,
                                const Replacement* replacement = nullptr) const;
  // One attempt at a job that this node owns. kConflict: try again.
  Result<void> purge(const StoredJob& job) const;

 private:
  class Load;

  const Deps d_;
  const meta::VolumeKeys& keys_;
};

// The limits of the request, or else these.
meta::Amount requested_limit(const meta::ControlRequest& request, meta::Amount otherwise);
// Sets the metadata limit of a volume whose other limits are final, and which uses so many bytes.
void set_metadata_limit(meta::Volume& volume, const meta::ControlRequest& request,
                        std::int64_t used, std::uint64_t etcd_quota);

}  // namespace etcfs::fs
