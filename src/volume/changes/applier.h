// Makes a manifest from an older one and a table of changes (docs/format/replication.md).
#pragma once

#include <deque>

#include "block/block_set.h"
#include "volume/manifest.h"
#include "volume/sum_separator.h"

namespace etcfs::volume {

struct ChangeSource {
  Manifest* base = nullptr;
  TableReader* changes = nullptr;  // null: there are none
  // Where the data that came with the changes is. Its first block is file block 0. Ascending.
  const std::deque<meta::Extent>& data;
  // Called often, with the number of records so far. Its error ends the work.
  std::function<Result<void>(std::uint64_t records)> on_progress;
  std::uint64_t features = 0;    // of the filesystem that gets the result
  SumSeparator* sums = nullptr;  // for the data; may be null if that has no sum blocks
};

struct AppliedChanges {
  meta::Amount usage;
  block::BlockSet blocks;  // each is one of the base or of the data
};

// Adds all records to `out`, and does not finish it. Accepts any changes, and returns kCorrupt
// unless the result is a consistent tree. Blocks.
Result<AppliedChanges> apply_changes(const ChangeSource& source, ManifestWriter& out);

}  // namespace etcfs::volume
