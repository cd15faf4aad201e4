// Helpers for the maps of the metadata cache.
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <string_view>

namespace etcfs::fs {

// Beyond these sizes, nothing may visit all of a family's entries or files without yielding.
struct CacheLimits {
  std::size_t sorted_entries = 32'768;  // a larger directory is loaded and listed in pages
  std::size_t scanned_files = 8192;     // of more cached files, a release first drops the idle ones
  std::size_t name_bytes = std::size_t{128} << 20;  // of all large families together
};

inline constexpr std::size_t kLeastSweep = 4096;
// For entries that lapse without an event: looks through `map` when it has `at` of them, and next
// when there are twice as many as stayed.
template <class Map, class Lapsed>
void sweep(Map& map, std::size_t& at, Lapsed lapsed) {
  if (map.size() < at) return;
  erase_if(map, lapsed);  // unqualified: the header of Map may be included after this one
  at = std::max(kLeastSweep, 2 * map.size());
}

// Identifies one state of a cached part, so that a load can tell whether the part was dropped or
// extended while it waited. Unique and increasing in the process.
inline std::uint64_t next_generation() {
  static std::uint64_t last = 0;
  return ++last;
}

struct StringHash {
  using is_transparent = void;
  std::size_t operator()(std::string_view s) const { return std::hash<std::string_view>{}(s); }
};

}  // namespace etcfs::fs
