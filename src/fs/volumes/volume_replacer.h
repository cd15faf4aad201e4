// VolumeReplacer: loads a new volume, and puts it in the place of an existing one in one step. That
// is a rollback if the new one is a clone (docs/architecture/volume-changes.md). All functions
// block.
#pragma once

#include "fs/snapshots/snapshot_creator.h"
#include "fs/volumes/volume_editor.h"
#include "fs/volumes/volume_loader.h"

namespace etcfs::fs {

class VolumeReplacer {
 public:
  struct Deps {
    Lifecycle& lifecycle;
    const volume::Catalog& catalog;
    JobBoard& board;
    SnapshotCreator& creator;
    const VolumeEditor& editor;
    const VolumeEntries& entries;
    const VolumeLoader& loader;
  };
  explicit VolumeReplacer(const Deps& deps) : d_(deps), keys_(deps.catalog.keys()) {}

  Result<void> roll_back(const meta::ControlRequest& request, Task& task,
                         meta::ControlReply& reply) const;

  // Gets a copy of the record, which is locked, to make that of the new volume. It may block, and
  // may refuse. It runs more than once, the last time under the lock.
  using Adjust = std::function<Result<void>(VolumeId id, meta::Volume& record)>;
  // The request has the fields of kRollbackVolume. Its operation says where the new tree comes
  // from: kCreateVolume, kCloneVolume or kRestoreVolume.
  Result<void> replace(const meta::ControlRequest& request, const Adjust& adjust, Task& task,
                       meta::ControlReply& reply) const;

 private:
  class PreviousState;

  Result<void> check(const meta::ControlRequest& request, VolumeId id,
                     const meta::Volume& record) const;
  Result<void> replace_locked(const meta::ControlRequest& request, const Adjust& adjust,
                              const VolumeEditor::Lock& old, Task& task,
                              meta::ControlReply& reply) const;
  void retire(const VolumeEditor::Lock& old, VolumeId successor, meta::Step& step) const;

  const Deps d_;
  const meta::VolumeKeys& keys_;
};

}  // namespace etcfs::fs
