// UnverifiedReader serves kReadUnverified, for `etcfsctl salvage --unverified`.
#pragma once

#include "block/extent_reader.h"
#include "fs/snapshots/snapshot_views.h"
#include "meta/schema/control.h"

namespace etcfs::fs {

class UnverifiedReader {
 public:
  struct Deps {
    const volume::Catalog& catalog;
    const block::ExtentReader& reader;
    SnapshotViews& views;
  };
  explicit UnverifiedReader(const Deps& deps) : d_(deps) {}

  // Of a live file, it reads what etcd has. kNotFound if the block has no data there. Blocks.
  Result<std::string> read(Ino ino, std::uint64_t block) const;

 private:
  // Both return the extent that contains the block, or any other.
  Result<meta::Extent> live_extent(Ino ino, std::uint64_t block) const;
  Result<meta::Extent> snapshot_extent(Ino ino, std::uint64_t block) const;

  const Deps d_;
};

}  // namespace etcfs::fs
