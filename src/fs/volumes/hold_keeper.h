// HoldKeeper: places and releases the holds on volumes and snapshots
// (docs/architecture/retention.md). All functions block.
#pragma once

#include "fs/volumes/volume_editor.h"
#include "meta/schema/control.h"

namespace etcfs::fs {

Result<void> check_hold_tag(std::string_view tag);

class HoldKeeper {
 public:
  struct Deps {
    const volume::Catalog& catalog;
    const GuardedWriter& writer;
    const VolumeEditor& editor;
  };
  explicit HoldKeeper(const Deps& deps) : d_(deps), keys_(deps.catalog.keys()) {}

  // Both take a request kPlaceHold or kReleaseHold.
  Result<VolumeEditor::Edited> change_volume(const meta::ControlRequest& request, Task& task) const;
  Result<meta::SnapshotInfo> change_snapshot(const meta::ControlRequest& request, Task& task) const;

 private:
  // Adds compares that fail once a removal of the volume has checked its snapshots.
  Result<void> exclude_removal(VolumeId lineage, Task& task, meta::Txn& txn) const;

  const Deps d_;
  const meta::VolumeKeys& keys_;
};

}  // namespace etcfs::fs
