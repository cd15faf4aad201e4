// SnapshotSource: reads the sender's snapshots from etcd and the device, without the daemon. Its
// functions block.
#pragma once

#include "block/device.h"
#include "meta/schema/control.h"
#include "volume/catalog.h"
#include "volume/manifest.h"

namespace etcfs::replica {

struct OpenSnapshot : meta::SnapshotInfo {
  std::unique_ptr<volume::Manifest> manifest;
};
using SnapshotRef = std::shared_ptr<const OpenSnapshot>;

class SnapshotSource {
 public:
  // `catalog` makes one whose reads have a fresh deadline.
  SnapshotSource(block::Device& device, std::function<volume::Catalog()> catalog)
      : device_(device), catalog_(std::move(catalog)) {}

  Result<SnapshotRef> open(const meta::SnapshotInfo& info) const;
  // Success means that everything read of these so far is valid. Each may be null.
  Result<void> check_not_removed(std::initializer_list<const meta::SnapshotInfo*> snapshots) const;

  block::Device& device() const { return device_; }
  volume::Catalog catalog() const { return catalog_(); }

 private:
  block::Device& device_;
  const std::function<volume::Catalog()> catalog_;
};

}  // namespace etcfs::replica
