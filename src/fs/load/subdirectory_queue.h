// SubdirectoryQueue: the subdirectories of cached directories, in the order in which a tree walk
// visits them. The directory that was added last comes first. No member blocks.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <vector>

#include "fs/cache/metadata_cache.h"

namespace etcfs::fs {

class SubdirectoryQueue {
 public:
  explicit SubdirectoryQueue(const MetadataCache& cache) : cache_(cache) {}

  static bool has_subdirectories(const FamilyState& fam) {
    return fam.names.loaded() && fam.dir() && fam.dir()->rec().nlink > 2;
  }
  void add(Family directory) { stack_.push_back({directory, 0}); }
  bool empty() const { return stack_.empty(); }
  void clear() { stack_.clear(); }
  // Up to `limit` families that `wanted` accepts. The search stops early in a large directory.
  std::vector<Family> take(std::size_t limit, const std::function<bool(Family)>& wanted);

 private:
  struct Position {
    Family directory;
    std::uint64_t cookie = 0;  // of the last entry visited
    std::string name{};        // in a paged directory, of the next one
  };

  const MetadataCache& cache_;
  std::vector<Position> stack_;
};

}  // namespace etcfs::fs
