// Makes statfs(2) inside a volume show its limits.
#pragma once

#include <algorithm>

#include "fs/types.h"
#include "fs/volumes/volume_usage.h"

namespace etcfs::fs {

// `stat` has the figures of the whole filesystem. Blocks, but waits only briefly for etcd.
inline StatFs narrow_to_volume(StatFs stat, Ino ino, VolumeUsage& usage) {
  const Time deadline = rt::now() + VolumeUsage::kTimeout;
  const auto [used, limit] =
      usage.of(usage.volume_of(ino, deadline).value_or(VolumeId{}), deadline);
  const auto left = [](std::int64_t total, std::int64_t taken) {
    return static_cast<std::uint64_t>(std::clamp<std::int64_t>(total - taken, 0, total));
  };
  if (limit.blocks != 0) {
    stat.blocks = static_cast<std::uint64_t>(limit.blocks);
    stat.free_blocks = left(limit.blocks, used.blocks);
    stat.available_blocks = std::min(stat.available_blocks, stat.free_blocks);
  }
  if (limit.inodes != 0) {
    stat.files = static_cast<std::uint64_t>(limit.inodes);
    stat.free_files = left(limit.inodes, used.inodes);
  }
  return stat;
}

}  // namespace etcfs::fs
