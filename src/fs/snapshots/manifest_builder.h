// Reads a tree from etcd at one revision, and stores it on the device as a snapshot's manifest.
#pragma once

#include "block/block_set.h"
#include "block/space.h"
#include "fs/jobs/task.h"
#include "meta/schema/control.h"
#include "volume/catalog.h"

namespace etcfs::fs {

struct ManifestServices {
  const volume::Catalog& catalog;
  meta::CommitStream& stream;
  block::Space& space;
  block::GuardedDevice& device;
  block::Device& source;  // the same, for reading manifests
};

// Completes `snapshot`, of which the volume must be set, and returns the blocks to pin. The
// snapmap/ keys have committed on success; after a failure the release job frees them. Blocks.
Result<block::BlockSet> build_manifest(const ManifestServices& services, SnapshotId id, Revision at,
                                       meta::Snapshot& snapshot,
                                       const meta::ControlRequest& request, Task& task);

}  // namespace etcfs::fs
