// The size of the overwrite reserve: free blocks that new data may not use (docs/space.md).
#pragma once

#include <algorithm>
#include <cstdint>

#include "base/units.h"

namespace etcfs::block {

// On every device that mkfs accepts, the result exceeds the largest FUSE write (1 MiB, unaligned).
constexpr std::uint64_t overwrite_reserve_blocks(std::uint64_t device_blocks) {
  constexpr std::uint64_t kMin = 2 * kMiB / kBlockBytes;
  constexpr std::uint64_t kMax = 16 * kMiB / kBlockBytes;
  return std::min(std::clamp(device_blocks / 256, kMin, kMax), device_blocks / 8);
}

}  // namespace etcfs::block
