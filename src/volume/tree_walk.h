// Walks the tree of one manifest, and finds the counterpart of each entry in another one.
#pragma once

#include "volume/manifest.h"

namespace etcfs::volume {

struct WalkEntry {
  Ino directory;
  std::string name;  // empty for the root
  meta::Dirent dirent;
  Ino other_directory;                // the counterpart of `directory`; 0 if it has none
  std::optional<meta::Dirent> other;  // of the same name in there
};

// A directory's path with its final slash; empty for the root. Its entries share it.
using WalkPrefix = std::shared_ptr<const std::string>;

struct TreeWalk {
  Manifest& manifest;
  Ino root;
  Manifest* other = nullptr;
  Ino other_root;  // 0: nothing has a counterpart
  // For each entry. If that is a directory, the result is its counterpart, or 0.
  std::function<Result<Ino>(const WalkPrefix&, const WalkEntry&)> visit;
  // If set: for each directory, just before its entries.
  std::function<Result<void>(const WalkPrefix&, const WalkEntry&)> enter;
};

// Visits a directory's entries, and then enters its subdirectories. Entries are sorted by inode, as
// are the manifest's pages and, mostly, the data. kCorrupt for a cycle. Blocks.
Result<void> walk_tree(const TreeWalk& walk);

}  // namespace etcfs::volume
