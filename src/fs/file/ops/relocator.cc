#include "fs/file/ops/relocator.h"

#include <algorithm>
#include <mutex>
#include <utility>

namespace etcfs::fs {
namespace {

constexpr std::uint64_t kGoodExtentBlocks = 1024;  // longer ones are not worth a copy

// Advances `cursor` to the next clean data that `which` selects, and returns at most one segment of
// it. The result is empty if there is none.
block::DeviceRange next_to_move(const InodeState& inode, std::uint64_t& cursor, std::uint64_t end,
                                const FileIo::Which& which) {
  while (cursor < end) {
    const auto memory =
        inode.data->buffered.memory_at(cursor, std::min(end, cursor + kSegmentBlocks));
    if (memory.data) {
      cursor += memory.blocks;
      continue;
    }
    const MapRun run = published_at(inode, cursor, cursor + memory.blocks);
    if (run.kind == MapRun::Kind::kData) {
      const block::DeviceRange all{run.device_block, run.blocks};
      if (const block::DeviceRange part = which ? which(all) : all; part.blocks > 0) {
        cursor += part.block - all.block;
        return part;
      }
    }
    cursor += run.blocks;
  }
  return {};
}

// How many blocks from `first` on are clean data, up to one segment.
std::uint64_t clean_blocks(const InodeState& inode, std::uint64_t first, std::uint64_t end) {
  end = first + inode.data->buffered.memory_at(first, std::min(end, first + kSegmentBlocks)).blocks;
  std::uint64_t b = first;
  while (b < end) {
    const MapRun run = published_at(inode, b, end);
    if (run.kind != MapRun::Kind::kData) break;
    b += run.blocks;
  }
  return b - first;
}

}  // namespace

Result<bool> Relocator::is_fragmented(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                                      std::uint64_t cluster_blocks) {
  if (first < end) ETCFS_CHECK(d_.extents.load(inode, first, end));
  end = std::min(end, blocks_of(inode->size()));
  std::uint64_t fragments = 0, blocks = 0, next = 0;
  for (std::uint64_t b = first; b < end;) {
    const MapRun run = published_at(*inode, b, end);
    if (run.kind == MapRun::Kind::kData) {
      if (run.device_block != next) ++fragments;
      next = run.device_block + run.blocks;
      blocks += run.blocks;
    }
    b += run.blocks;
  }
  // A few split clusters are not worth a copy either.
  return fragments >
         1 + (cluster_blocks > 1 ? blocks * 3 / 2 / cluster_blocks : blocks / kGoodExtentBlocks);
}

Result<std::uint64_t> Relocator::relocate(const InodeRef& inode, std::uint64_t first,
                                          std::uint64_t end, const FileIo::Which& which) {
  if (first < end) ETCFS_CHECK(d_.extents.load(inode, first, end));
  end = std::min(end, blocks_of(inode->size()));
  if (first >= end) return 0;
  if (d_.buffer.half_full() || d_.io.consecutive_failures() > 0) return Reason::kWouldBlock;
  if (d_.space.in_place() != block::Space::InPlace::kAllowed) return Reason::kWouldBlock;
  const DataUse data(inode);
  // Moving blocks that a snapshot keeps would free nothing. An evacuated arena has none.
  if (!which) {
    ETCFS_TRY(const bool shared, d_.space.any_pinned(mapped_ranges(*inode, first, end)));
    if (shared) return Reason::kShared;
  }
  std::uint64_t moved = 0;
  Result<std::uint64_t> blocks = 0;
  for (std::uint64_t cursor = first; !d_.buffer.half_full();) {
    blocks = buffer_next(inode, cursor, end, which);
    if (!blocks && moved == 0) return blocks;
    if (!blocks || *blocks == 0) break;
    moved += *blocks;
  }
  if (moved > 0) (void)d_.writeback.write_once(inode);  // background writeback retries a failure
  if (!which && !inode->gone()) d_.fragmented.note_moved(inode->ino, published(*inode), first, end);
  return !blocks && blocks.error() == Reason::kChecksum ? blocks : moved;
}

// Makes the next segment dirty, and returns its length, or 0 at the end.
Result<std::uint64_t> Relocator::buffer_next(const InodeRef& inode, std::uint64_t& cursor,
                                             std::uint64_t end, const FileIo::Which& which) {
  const std::lock_guard lock(inode->data->lock);
  end = std::min(end, blocks_of(inode->size()));
  std::uint64_t blocks = next_to_move(*inode, cursor, end, which).blocks;
  if (blocks == 0) return 0;
  // The fsync of a running program may write each segment back alone.
  if (!which) blocks = clean_blocks(*inode, cursor, end);
  SpaceReservation reservation(d_.ledger, *inode);
  if (!d_.ledger.reserve_spare(reservation, blocks)) return Reason::kNoSpace;
  // The blocks cannot change during the read: the lock excludes writers, and no write set has them.
  block::Buffer content = block::Buffer::allocate(blocks << kBlockShift);
  ETCFS_CHECK(d_.reader.read_blocks(*inode, cursor, cursor + blocks, content.data()));
  if (inode->gone()) return 0;  // the deletion has already discarded the file's dirty data
  d_.buffer.add_relocated(inode, cursor, std::move(content), reservation);
  cursor += blocks;
  return blocks;
}

}  // namespace etcfs::fs
