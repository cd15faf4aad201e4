#include "fs/file/ops/relocator.h"

#include <algorithm>
#include <mutex>
#include <utility>

namespace etcfs::fs {
namespace {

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

}  // namespace

Result<bool> Relocator::is_fragmented(const InodeRef& inode, std::uint64_t first,
                                      std::uint64_t end) {
  ETCFS_CHECK(d_.extents.load(inode));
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
  return FragmentedFiles::is_fragmented(fragments, blocks);
}

Result<std::uint64_t> Relocator::relocate(const InodeRef& inode, std::uint64_t first,
                                          std::uint64_t end, const FileIo::Which& which) {
  ETCFS_CHECK(d_.extents.load(inode));
  end = std::min(end, blocks_of(inode->size()));
  if (first >= end) return 0;
  if (d_.buffer.half_full() || d_.io.consecutive_failures() > 0) return Reason::kWouldBlock;
  if (d_.space.in_place() != block::Space::InPlace::kAllowed) return Reason::kWouldBlock;
  const DataUse data(inode);
  // Moving blocks that a snapshot keeps would free nothing. An evacuated arena has none.
  if (!which) {
    ETCFS_TRY(const bool shared, d_.space.any_pinned(mapped_ranges(*inode, first, end)));
    if (shared) return 0;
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
  d_.fragmented.forget(inode->ino);  // if the free space is fragmented, another move would not help
  return !blocks && blocks.error() == Reason::kChecksum ? blocks : moved;
}

// Makes the next segment dirty, and returns its length, or 0 at the end.
Result<std::uint64_t> Relocator::buffer_next(const InodeRef& inode, std::uint64_t& cursor,
                                             std::uint64_t end, const FileIo::Which& which) {
  const std::lock_guard lock(inode->data->lock);
  const auto source = next_to_move(*inode, cursor, std::min(end, blocks_of(inode->size())), which);
  if (source.blocks == 0) return 0;
  SpaceReservation reservation(d_.ledger, *inode);
  if (!d_.ledger.reserve_spare(reservation, source.blocks)) return Reason::kNoSpace;
  // The blocks cannot change during the read: the lock excludes writers, and no write set has them.
  block::Buffer content = block::Buffer::allocate(source.blocks << kBlockShift);
  ETCFS_CHECK(d_.reader.read_blocks(*inode, cursor, cursor + source.blocks, content.data()));
  if (inode->gone()) return 0;  // the deletion has already discarded the file's dirty data
  d_.buffer.add_relocated(inode, cursor, std::move(content), reservation);
  cursor += source.blocks;
  return source.blocks;
}

}  // namespace etcfs::fs
