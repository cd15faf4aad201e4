// The tunable settings of a Filesystem.
#pragma once

#include <cstdint>
#include <functional>

#include "base/units.h"
#include "fs/cache/maps.h"

namespace etcfs::fs {

class Processes;

// The layout of a larger file is worth some copying and waiting.
inline constexpr std::uint64_t kLargeFileBytes = 16 * kMiB;

struct AllocationClusterOptions {
  std::uint64_t min_file_bytes = kLargeFileBytes;  // only larger files have allocation clusters
  std::uint32_t outside_volumes = 1;               // their size in blocks; tests set it
};

struct MoverOptions {
  std::uint64_t rate = 16 * kMiB;          // of background moves, in bytes per second; 0: none
  Nanos quiet = std::chrono::seconds(30);  // a range or file is busy for so long after a commit
  Nanos look = std::chrono::seconds(10);   // interval between searches for work
  std::size_t many_pieces = 8;             // ranges with fewer fragments are skipped
  std::uint64_t free_arenas = 8;           // evacuation starts if fewer than one in so many is free
};

struct FsOptions {
  Nanos name_timeout = std::chrono::seconds(1);  // a lock release may wait this long
  Nanos soft{0};                  // how long operations wait for the lease; 0: without limit
  bool sync = false;              // -o sync: every operation waits for its commit
  bool stop_lock_holders = true;  // false: a lost advisory lock is only reported, once
  bool refuse_dependents = true;  // false: a fence affects only the files that lose changes
  bool direct_rdwr = false;       // every O_RDWR descriptor bypasses the page cache
  bool relatime = false;          // reads update access times
  std::uint64_t dirty_bytes = 256 * kMiB;  // beyond: write() waits for write-back
  Nanos dirty_age = std::chrono::seconds(1);
  std::int64_t load_page = 5000;        // keys of one range read of a listing
  unsigned single_loads = 8;            // per directory, before loading in bulk
  std::size_t least_known_names = 512;  // smaller directories are not retained after a release
  std::size_t cached_inodes = 400'000;  // beyond: idle families are released
  std::size_t step_changes = SIZE_MAX;  // of a file's map, in one step; tests want many steps
  std::function<bool()> read_only = [] { return false; };  // a remount changes it
  std::chrono::seconds schedule_hour{3600};                // tests shorten it
  Processes* processes = nullptr;                          // null: none is identified
  CacheLimits cache;
  MoverOptions mover;
  AllocationClusterOptions clusters;
  Nanos in_place_grace{0};       // see cluster::LockService::Options
  std::uint64_t generation = 0;  // processes that had this epoch before this one
  Nanos copies_last{0};          // how long the kernel may cache their replies
};

}  // namespace etcfs::fs
