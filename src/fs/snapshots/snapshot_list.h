// Lists snapshots, and computes the space that each holds.
#pragma once

#include "meta/schema/control.h"
#include "volume/catalog.h"

namespace etcfs::fs {

// Answers kListSnapshots at one revision, oldest first. Blocks.
Result<std::vector<meta::SnapshotInfo>> list_snapshots(const volume::Catalog& catalog,
                                                       std::uint64_t arena_blocks,
                                                       const meta::ControlRequest& request);

}  // namespace etcfs::fs
