#include "fs/file/writeback/block_placer.h"

#include <algorithm>
#include <utility>
#include <vector>

namespace etcfs::fs {
namespace {

// Both return the device block that follows the location of file block `block`, or 0.
std::uint64_t block_after(const WriteSet& set, std::uint64_t block) {
  const Segment* segment = find_segment(set.segments, block);
  if (!segment) return 0;
  const std::uint64_t offset = block - segment->first;
  for (const Piece& piece : segment->pieces)
    if (piece.offset <= offset && offset < piece.end())
      return piece.device_block + (offset - piece.offset) + 1;
  return 0;
}

std::uint64_t block_after(const InodeState& inode, const WriteSet& newest, std::uint64_t block) {
  if (const std::uint64_t next = block_after(newest, block)) return next;
  const auto& sets = inode.data->buffered.sets();
  for (auto set = sets.rbegin(); set != sets.rend(); ++set)
    if (const std::uint64_t next = block_after(*set, block)) return next;
  const MapRun run = published_at(inode, block, block + 1);
  return run.kind == MapRun::Kind::kHole ? 0 : run.device_block + 1;
}

// Distributes the ranges over the pieces that need new blocks, and splits pieces where a range
// ends.
void assign_ranges(std::span<Segment* const> segments, std::span<block::DeviceRange> ranges) {
  for (Segment* segment : segments) {
    for (Piece piece : std::exchange(segment->pieces, {})) {
      if (!piece.is_new()) segment->pieces.push_back(piece);
      while (piece.is_new() && piece.blocks > 0) {
        ETCFS_ASSERT(!ranges.empty());
        block::DeviceRange& range = ranges.front();
        const auto n =
            static_cast<std::uint32_t>(std::min<std::uint64_t>(piece.blocks, range.blocks));
        segment->pieces.push_back(
            {.offset = piece.offset, .blocks = n, .device_block = range.block});
        piece.offset += n;
        piece.blocks -= n;
        range = {range.block + n, range.blocks - n};
        if (range.blocks == 0) ranges = ranges.subspan(1);
      }
    }
  }
  ETCFS_ASSERT(ranges.empty());
}

}  // namespace

void BlockPlacer::place(InodeState& inode, WriteSet& set) {
  std::vector<Segment*> run;  // adjacent, entirely new segments share one allocation
  std::uint64_t run_blocks = 0;
  const auto end_run = [&] {
    if (!run.empty()) allocate(inode, set, run, std::exchange(run_blocks, 0));
    run.clear();
  };
  for (auto& [first, segment] : set.segments) {
    const std::uint32_t new_blocks = split_by_target(inode, segment);
    const bool all_new = new_blocks == segment.blocks;
    if (!all_new || (!run.empty() && run.back()->end() != first)) end_run();
    if (new_blocks == 0) continue;
    run.push_back(&segment);
    run_blocks += new_blocks;
    if (!all_new) end_run();
  }
  end_run();
}

// Returns how many blocks must be allocated, and releases the reservation of the others.
std::uint32_t BlockPlacer::split_by_target(InodeState& inode, Segment& segment) {
  segment.pieces.clear();
  segment.moves = false;
  std::uint32_t new_blocks = 0;
  for (std::uint32_t offset = 0; offset < segment.blocks;) {
    const MapRun target = policy_.target(inode, segment, segment.first + offset);
    const Piece piece{.offset = offset,
                      .blocks = static_cast<std::uint32_t>(target.blocks),
                      .device_block = target.device_block,
                      .in_place = target.kind == MapRun::Kind::kData,
                      .unwritten = target.kind == MapRun::Kind::kUnwritten};
    if (piece.is_new() && !segment.pieces.empty() && segment.pieces.back().is_new()) {
      segment.pieces.back().blocks += piece.blocks;
    } else {
      segment.pieces.push_back(piece);
    }
    if (piece.is_new()) new_blocks += piece.blocks;
    if (!piece.in_place) segment.moves = true;
    offset = piece.end();
  }
  ETCFS_ASSERT(segment.reserved || new_blocks == 0);
  if (std::exchange(segment.reserved, false)) ledger_.release(inode, segment.blocks - new_blocks);
  return new_blocks;
}

// Data follows the preceding block of its file, or else the previous new file. Relocated data goes
// wherever all of it fits, and so does an allocation cluster after a hole.
void BlockPlacer::allocate(InodeState& inode, WriteSet& set, std::span<Segment* const> segments,
                           std::uint64_t blocks) {
  const Segment& head = *segments.front();
  const bool has_clusters = policy_.cluster_blocks(inode, inode.size()) > 1;
  const std::uint64_t near =
      head.relocated || head.first == 0 ? 0 : block_after(inode, set, head.first - 1);
  const bool at_cursor = near == 0 && !head.relocated && !has_clusters;
  auto ranges = ledger_.allocate(inode, blocks, at_cursor ? cursor_ : near);
  if (at_cursor) cursor_ = ranges.back().end();
  assign_ranges(segments, ranges);
}

}  // namespace etcfs::fs
