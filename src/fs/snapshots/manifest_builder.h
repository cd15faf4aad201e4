// Reads a tree from etcd at one revision, and stores it on the device as a snapshot's manifest.
#pragma once

#include "block/block_set.h"
#include "fs/jobs/task.h"
#include "fs/snapshots/manifest_appender.h"
#include "meta/schema/control.h"

namespace etcfs::fs {

// Completes `snapshot`, of which the volume must be set, and returns the blocks to pin. The
// snapmap/ keys have committed on success; after a failure the release job frees them. Blocks.
Result<block::BlockSet> build_manifest(const ManifestServices& services, SnapshotId id, Revision at,
                                       meta::Snapshot& snapshot,
                                       const meta::ControlRequest& request, Task& task);

}  // namespace etcfs::fs
