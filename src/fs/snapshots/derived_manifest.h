// Fills the manifests that come from an older snapshot instead of etcd: that of a received
// snapshot, and that of a snapshot of a copy (docs/architecture/replication.md).
#pragma once

#include "block/device.h"
#include "fs/jobs/task.h"
#include "volume/catalog.h"
#include "volume/changes/applier.h"
#include "volume/replicas.h"

namespace etcfs::fs {

// The intent of the new snapshot must exist throughout, and `at` is its revision. Every block that
// was in use or pinned then keeps its content until the new snapshot has pinned it.
// kInvalid means that the stream is of no use.
class DerivedManifest {
 public:
  DerivedManifest(const volume::Catalog& catalog, block::Device& device,
                  const meta::ControlRequest& request, Revision at)
      : catalog_(catalog), device_(device), request_(request), at_(at) {}

  // Returns false if the snapshot is an ordinary one. `volume` is the request's. Blocks.
  Result<bool> open(const meta::Volume& volume);
  // Sets the snapshot's usage, limits and numbering, and returns the blocks to pin. Blocks.
  Result<block::BlockSet> write(volume::ManifestWriter& out, meta::Snapshot& snapshot, Task& task);

 private:
  Result<void> check_unchanged(const meta::Volume& volume) const;
  Result<void> open_base(const meta::SnapshotInfo& base);
  Result<void> for_each_staged(const std::function<void(const meta::Extent&)>& visit) const;
  Result<void> open_changes();

  const volume::Catalog& catalog_;
  block::Device& device_;
  const meta::ControlRequest& request_;
  const Revision at_;
  std::unique_ptr<volume::Manifest> base_;
  std::unique_ptr<volume::TableReader> changes_;
  std::deque<meta::Extent> data_;
  meta::Amount limit_;
  meta::Volume destination_;  // of a received snapshot
  std::uint64_t numbering_ = 0;
};

}  // namespace etcfs::fs
