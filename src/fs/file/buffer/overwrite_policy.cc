#include "fs/file/buffer/overwrite_policy.h"

#include <algorithm>

namespace etcfs::fs {
namespace {

// Preallocated blocks take their first write in place in both modes, because nobody reads them
// before the commit.
bool allows_in_place(const MapRun& run, bool in_place_mode) {
  if (run.borrowed) return false;
  return run.kind == MapRun::Kind::kUnwritten || (run.kind == MapRun::Kind::kData && in_place_mode);
}

}  // namespace

MapRun OverwritePolicy::decide(const InodeState& inode, std::uint64_t block, std::uint64_t end,
                               const Segment* buffered) const {
  const bool in_place_mode = mode_of(inode).allows_in_place(buffered && !buffered->reserved);
  if (!in_place_mode) {  // joins holes and data into one run
    std::uint64_t b = block;
    while (b < end) {
      const MapRun run = published_at(inode, b, end);
      if (allows_in_place(run, in_place_mode)) break;
      b += run.blocks;
    }
    if (b > block) return {MapRun::Kind::kHole, b - block, 0};
  }
  // A writeback in flight is about to replace the extent, or to mark it as written.
  const bool changing = inode.data && inode.data->buffered.moving(block, end);
  MapRun run = published_at(inode, block, end);
  if (changing || !allows_in_place(run, in_place_mode)) return {MapRun::Kind::kHole, run.blocks, 0};
  // Arenas consist of whole map chunks, so one chunk has one owner.
  const std::uint64_t chunk_end = (run.device_block | (meta::kArenaChunkBlocks - 1)) + 1;
  run.blocks = std::min(run.blocks, chunk_end - run.device_block);
  block::DeviceRange range{run.device_block, run.blocks};
  const bool owned = buffered ? space_.may_write(range) : space_.owns(range);
  if (!owned || space_.snapshot_protects(range, buffered != nullptr, inode.rec().volume))
    run.kind = MapRun::Kind::kHole;
  run.blocks = range.blocks;
  return run;
}

MapRun OverwritePolicy::target(const InodeState& inode, const Segment& segment,
                               std::uint64_t block) const {
  if (segment.relocated) return {MapRun::Kind::kHole, segment.end() - block, 0};
  return decide(inode, block, segment.end(), &segment);
}

bool OverwritePolicy::lacks_reservation(const InodeState& inode, const Segment& segment) const {
  if (segment.reserved) return false;
  for (std::uint64_t b = segment.first; b < segment.end();) {
    const MapRun run = target(inode, segment, b);
    if (run.kind == MapRun::Kind::kHole) return true;
    b += run.blocks;
  }
  return false;
}

bool OverwritePolicy::relies_on(const InodeState& inode, const Segment& segment,
                                block::DeviceRange range) const {
  if (segment.reserved) return false;
  const bool in_place_mode = mode_of(inode).allows_in_place(/*unreserved=*/true);
  for (std::uint64_t b = segment.first; b < segment.end();) {
    const MapRun run = published_at(inode, b, segment.end());
    if (allows_in_place(run, in_place_mode) && run.device_block < range.end() &&
        range.block < run.device_block + run.blocks)
      return true;
    b += run.blocks;
  }
  return false;
}

std::vector<block::DeviceRange> OverwritePolicy::writable_by_owner(const InodeState& inode,
                                                                   std::uint64_t first,
                                                                   std::uint64_t end) const {
  const bool in_place_mode = mode_of(inode).allows_in_place(/*unreserved=*/true);
  std::vector<block::DeviceRange> ranges;
  for (std::uint64_t b = first; b < end;) {
    const MapRun run = published_at(inode, b, end);
    const block::DeviceRange range{run.device_block, run.blocks};
    if (allows_in_place(run, in_place_mode) && !space_.owns(range)) ranges.push_back(range);
    b += run.blocks;
  }
  return ranges;
}

std::vector<MapChange> OverwritePolicy::sums_to_remove(const InodeState& inode,
                                                       std::uint64_t end) const {
  std::vector<MapChange> changes;
  if (!mode_of(inode).allows_in_place(/*unreserved=*/true)) return changes;
  for (const auto& [first, segment] : inode.data->buffered.dirty()) {
    if (first >= end) break;
    for (std::uint64_t b = first; b < segment.end();) {
      const MapRun run = target(inode, segment, b);
      if (run.kind == MapRun::Kind::kData && !run.extent->sums.empty() &&
          (changes.empty() || changes.back().end() <= b))
        changes.push_back({run.extent->file_block, run.extent->blocks, run.extent->device_block});
      b += run.blocks;
    }
  }
  return changes;
}

}  // namespace etcfs::fs
