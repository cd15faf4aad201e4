#include "daemon/environment/memory_limit.h"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <sstream>

#include "base/units.h"
#include "input/small_file.h"

namespace etcfs::daemon {
namespace {

constexpr std::uint64_t kLeastMemory = 160 * kMiB;
constexpr std::uint64_t kFixedMemory = 112 * kMiB;  // the processes, and the buffers of requests
constexpr std::uint64_t kMemoryPerInode = 800;
// Half as much again waits for commits, and half is the read cache. A restarted process copies the
// dirty data before it frees the old journal.
constexpr std::uint64_t kMemoryPerDirtyByte = 3;

std::uint64_t limit_in_file(const std::filesystem::path& file) {
  std::uint64_t bytes = 0;
  return std::ifstream(file) >> bytes ? bytes : kNoMemoryLimit;  // or "max"
}

// A container may see only its own cgroup. Version 1 then still shows the limits above it.
std::uint64_t limit_of_cgroup(const std::filesystem::path& directory) {
  std::uint64_t limit =
      std::min(limit_in_file(directory / "memory.max"), limit_in_file(directory / "memory.high"));
  std::ifstream statistics(directory / "memory.stat");
  std::string name;
  for (std::uint64_t value = 0; statistics >> name >> value;)
    if (name == "hierarchical_memory_limit") limit = std::min(limit, value);
  return limit;
}

std::uint64_t limit_on_path(const input::Mount& mount, const std::filesystem::path& cgroup) {
  const std::filesystem::path below = cgroup.lexically_relative(mount.root);
  if (below.empty() || *below.begin() == "..") return kNoMemoryLimit;
  std::filesystem::path directory = mount.mountpoint;
  std::uint64_t limit = limit_of_cgroup(directory);
  for (const std::filesystem::path& part : below)
    limit = std::min(limit, limit_of_cgroup(directory /= part));
  return limit;
}

}  // namespace

std::uint64_t cgroup_memory_limit() {
  return cgroup_memory_limit(input::read_small_file("/proc/self/cgroup").value_or({}),
                             input::mount_table().value_or({}));
}

std::uint64_t cgroup_memory_limit(const std::string& cgroups,
                                  const std::vector<input::Mount>& mounts) {
  std::uint64_t limit = kNoMemoryLimit;
  std::istringstream lines(cgroups);
  for (std::string number, controllers, path; std::getline(lines, number, ':') &&
                                              std::getline(lines, controllers, ':') &&
                                              std::getline(lines, path);) {
    if (!controllers.empty() && (',' + controllers + ',').find(",memory,") == std::string::npos)
      continue;
    for (const input::Mount& mount : mounts)
      if (mount.type == (controllers.empty() ? "cgroup2" : "cgroup"))
        limit = std::min(limit, limit_on_path(mount, path));
  }
  return limit;
}

Result<void> check_memory_limit(std::uint64_t limit) {
  if (limit >= kLeastMemory) return {};
  return invalid(
      fmt::format("the cgroup limits the memory to {} MiB (MemoryMax=, MemoryHigh=, or the "
                  "container's limit), but a node needs at least {} MiB",
                  limit / kMiB, kLeastMemory / kMiB));
}

// Dirty data gets up to two thirds of the room, and each cache what the other leaves.
CacheSizes fit_to_memory(CacheSizes wanted, std::uint64_t limit) {
  if (limit >= kNoMemoryLimit / 4) return wanted;  // version 1 shows "none" as almost 2^63
  const std::uint64_t room = std::max(limit, kLeastMemory) - kFixedMemory;
  const std::uint64_t for_inodes =
      std::min(wanted.cached_inodes, room / 3 / kMemoryPerInode) * kMemoryPerInode;
  const std::uint64_t dirty_bytes =
      std::min(wanted.dirty_bytes, (room - for_inodes) / kMemoryPerDirtyByte / kMiB * kMiB);
  const std::uint64_t rest = room - dirty_bytes * kMemoryPerDirtyByte;
  return {dirty_bytes, std::min(wanted.cached_inodes, rest / kMemoryPerInode)};
}

}  // namespace etcfs::daemon
