#include "block/space/evacuation.h"

#include <algorithm>
#include <utility>

#include "base/log.h"

namespace etcfs::block {

EvacuationPlan plan_evacuation(std::vector<ArenaUsage> arenas, unsigned percent) {
  constexpr std::size_t kMaxArenas = 16;  // on each side
  std::sort(arenas.begin(), arenas.end(), [](const ArenaUsage& a, const ArenaUsage& b) {
    return std::pair(a.used, a.number) < std::pair(b.used, b.number);
  });
  EvacuationPlan plan;
  std::uint64_t room = 0;
  std::size_t first_target = arenas.size();
  for (std::size_t i = 0; i < first_target && i < kMaxArenas; ++i) {
    const ArenaUsage& source = arenas[i];
    if (source.used * 100 > percent * (source.used + source.free)) break;
    while (room < source.used && first_target > i + 1 && arenas.size() - first_target < kMaxArenas)
      room += arenas[--first_target].free;
    if (room < source.used) break;
    room -= source.used;
    plan.sources.push_back(source.number);
  }
  for (std::size_t i = first_target; i < arenas.size(); ++i)
    plan.targets.push_back(arenas[i].number);
  return plan;
}

Result<std::uint64_t> start_evacuation(const Geometry& geometry, BlockAllocator& allocator,
                                       ArenaDirectory& directory, const RequestQueue& queue,
                                       ArenaOwnership& ownership, unsigned percent) {
  const auto locked = ownership.lock();
  ETCFS_CHECK(directory.refresh());
  if (!queue.may_claim()) return 0;
  std::vector<ArenaUsage> partly_used;
  for (ArenaNo n{0}; geometry.exists(n); ++n.v) {
    const OwnedArena* own = allocator.find(n);
    if (own ? own->closed() || own->map.unwritten_blocks() > 0 : !ownership.claimable(n)) continue;
    if (own ? own->map.has_pins() : directory.record(n).summary.retained_blocks > 0) continue;
    const std::uint64_t capacity = geometry.capacity(n);
    const std::uint64_t used =
        own ? own->map.published_blocks() : directory.record(n).summary.used_blocks;
    if (used > 0 && used < capacity) partly_used.push_back({n, used, capacity - used});
  }
  const EvacuationPlan plan = plan_evacuation(std::move(partly_used), percent);
  if (plan.sources.empty()) return 0;
  // Each claim blocks, so the conditions are checked again for the next one.
  const auto try_claim = [&](ArenaNo n) -> Result<bool> {
    if (!queue.may_claim() || !ownership.claimable(n)) return false;
    return ownership.claim(n);
  };
  for (const ArenaNo n : plan.targets) ETCFS_CHECK(try_claim(n));
  std::uint64_t marked = 0;
  for (const ArenaNo n : plan.sources) {
    ETCFS_CHECK(try_claim(n));
    const OwnedArena* source = allocator.find(n);
    if (!source || source->closed() || source->map.has_pins()) continue;
    allocator.start_evacuating(n);
    ++marked;
  }
  ETCFS_LOG_DEBUG("arenas are being emptied", log::field("arenas", marked));
  return marked;
}

DeviceRange evacuated_part(const Geometry& geometry, const BlockAllocator& allocator,
                           DeviceRange range) {
  DeviceRange found;
  geometry.for_each_part({&range, 1}, [&](ArenaNo n, DeviceRange part) {
    const OwnedArena* arena = allocator.find(n);
    if (found.blocks == 0 && arena && arena->evacuating && !arena->map.has_pins()) found = part;
  });
  return found;
}

}  // namespace etcfs::block
