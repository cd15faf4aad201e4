// Finds the paths that differ between two snapshots (docs/volumes.md).
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "block/device.h"
#include "volume/manifest.h"

namespace etcfs::ctl::diff {

struct Side {
  volume::Manifest& manifest;
  Ino root;
  const meta::Snapshot& record;
};

// Paths are relative to the root, whose own path is ".".
struct PathChange {
  enum Kind { kRemoved, kAdded, kModified, kRenamed };
  Kind kind = kModified;
  std::uint32_t type = 0;  // DT_*
  std::string path;
  std::string old_path;   // of a renamed file
  bool modified = false;  // in its data or attributes; a renamed file may be too
};

// Called often with the number of entries that have been handled. Its error ends the comparison.
using OnEntries = std::function<Result<void>(std::uint64_t done)>;

// Sorted by path. The result is valid only if both snapshots still exist afterwards. Blocks.
Result<std::vector<PathChange>> compare_trees(block::Device& device, Side before, Side after,
                                              const OnEntries& on_entries);

}  // namespace etcfs::ctl::diff
