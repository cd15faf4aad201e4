// SnapshotRepairer restores damaged blocks of snapshots (docs/architecture/checksums.md#repair).
//
// The release of a snapshot waits for this node's acknowledgement, and that waits for each repair.
#pragma once

#include <algorithm>
#include <list>

#include "fs/snapshots/manifest_appender.h"
#include "fs/snapshots/snapshot_views.h"
#include "meta/schema/control.h"

namespace etcfs::fs {

class SnapshotRepairer {
 public:
  SnapshotRepairer(const ManifestServices& services, SnapshotViews& views)
      : s_(services), views_(views) {}

  // Both block, and return kStale if the snapshot has been removed.
  Result<void> repair_manifest(SnapshotId id);  // adds a copy; for one fiber at a time
  Result<void> repair_block(const meta::ControlRequest& request);

  bool delays_release() const { return std::ranges::any_of(repaired_, &SnapshotView::closed); }

 private:
  Result<void> with_view(SnapshotId id, const std::function<Result<void>(SnapshotView&)>& body);
  Result<void> write_block(SnapshotView& view, const meta::BlockPart& whole);

  const ManifestServices s_;
  SnapshotViews& views_;
  std::list<ViewRef> repaired_;
  meta::BlockPart received_;  // the beginning of a block
};

}  // namespace etcfs::fs
