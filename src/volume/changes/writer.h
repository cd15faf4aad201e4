// Writes the difference between two manifests as a table of changes
// (docs/format/replication.md). The same manifests always give the same bytes.
#pragma once

#include "volume/manifest.h"

namespace etcfs::volume {

// A rollback or a promotion gives a volume new inode numbers. The changes then begin with this key,
// whose value is the volume's new number.
inline constexpr std::string_view kRenumberKey = "!renumber";

struct WrittenChanges {
  std::uint64_t bytes = 0;  // of the table
  // Those of the new manifest's blocks that the base lacks, in the order in which the table counts
  // them.
  std::vector<std::pair<Ino, meta::Extent>> data;
  std::uint64_t data_blocks = 0;
  std::uint64_t inodes = 0;  // added, changed or deleted
};

// `base` may be null. `cloned` says that the volume was loaded after the base, which is also
// assumed if their roots differ. Both snapshots must exist throughout. Blocks.
Result<WrittenChanges> write_changes(Manifest* base, Manifest& manifest, ByteSink sink,
                                     bool cloned = false);

}  // namespace etcfs::volume
