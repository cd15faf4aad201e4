// The memory limit of the daemon's cgroup, and the caches that fit it (docs/sizing.md).
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "base/result.h"
#include "input/mounts.h"

namespace etcfs::daemon {

inline constexpr std::uint64_t kNoMemoryLimit = UINT64_MAX;

// The lowest limit of this process's cgroup and its ancestors, in version 1 or 2.
std::uint64_t cgroup_memory_limit();
// The same for this text of /proc/self/cgroup and these mounts.
std::uint64_t cgroup_memory_limit(const std::string& cgroups,
                                  const std::vector<input::Mount>& mounts);

Result<void> check_memory_limit(std::uint64_t limit);  // fails if no node can run within it

struct CacheSizes {
  std::uint64_t dirty_bytes = 0;
  std::size_t cached_inodes = 0;

  bool operator==(const CacheSizes&) const = default;
};
CacheSizes fit_to_memory(CacheSizes wanted, std::uint64_t limit);

}  // namespace etcfs::daemon
