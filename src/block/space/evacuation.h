// Evacuation gathers free space into whole arenas. These functions choose sparsely used arenas,
// which the allocator then avoids while the defragmenter moves their data. Nothing is stored.
#pragma once

#include <cstdint>
#include <vector>

#include "block/space/arena_ownership.h"

namespace etcfs::block {

struct ArenaUsage {
  ArenaNo number;
  std::uint64_t used = 0, free = 0;
};

struct EvacuationPlan {
  std::vector<ArenaNo> sources, targets;
};

// Takes sources, at most `percent` full and emptiest first, while their data fits into the fullest
// of the other arenas.
EvacuationPlan plan_evacuation(std::vector<ArenaUsage> arenas, unsigned percent);

// Makes a plan, claims its arenas and marks the sources. Returns how many it marked. Blocks.
Result<std::uint64_t> start_evacuation(const Geometry& geometry, BlockAllocator& allocator,
                                       ArenaDirectory& directory, const RequestQueue& queue,
                                       ArenaOwnership& ownership, unsigned percent);

// The first part of `range` that lies in a marked arena, or an empty range.
DeviceRange evacuated_part(const Geometry& geometry, const BlockAllocator& allocator,
                           DeviceRange range);

}  // namespace etcfs::block
