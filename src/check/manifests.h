// Verifies the manifests of snapshots on the device, and that their extents are pinned.
#pragma once

#include <functional>

#include "block/block_set.h"
#include "block/device.h"
#include "check/image.h"

namespace etcfs::check {

struct ManifestState {
  std::string damage;        // empty if the manifest is intact
  block::BlockSet unpinned;  // blocks of its files that the image's pins do not cover
};
using ManifestStates = std::map<SnapshotId, ManifestState>;

// The snapshot must have a record. The result means nothing if the snapshot has been released
// since the image was read. Blocks.
ManifestState inspect_manifest(const Image& image, block::Device& device, SnapshotId id);

// Inspects each snapshot that is not removed. Nodes may be mounted: a finding is confirmed against
// the newest revision. `timeout` is for one request to etcd. Blocks.
using ManifestProgress = std::function<void(std::uint64_t done, std::uint64_t total)>;
Result<void> check_manifests(meta::Kv& kv, const Image& image, block::Device& device, Nanos timeout,
                             Findings& out, const ManifestProgress& on_progress = {});

}  // namespace etcfs::check
