// Moving a file's blocks to a new place: they are read and become dirty again, with a reservation
// and the mark that they do not stay where they are. The rest is what happens to every dirty block:
// written to free blocks, flushed, published by the step that frees the old ones. A writer who
// comes meanwhile writes over them in memory, and wins. So there is nothing new that a crash could
// interrupt.
#include <algorithm>
#include <cstring>

#include "fs/file/file_io_impl.h"

namespace etcfs::fs {
namespace {

constexpr std::uint64_t kFairPiece = 1024;  // blocks; to make larger ones is not worth a copy

}  // namespace

Result<bool> FileIo::Impl::scattered(const InodeRef& ref, std::uint64_t first, std::uint64_t end) {
  ETCFS_CHECK(extents.load(ref));
  const InodeState& inode = *ref;
  end = std::min(end, blocks_of(inode.size));
  std::uint64_t pieces = 0, blocks = 0, next = 0;
  for (std::uint64_t b = first; b < end;) {
    const MapRun run = published_at(inode, b, end);
    if (run.kind == MapRun::Kind::kData) {
      if (run.device_block != next) ++pieces;
      next = run.device_block + run.blocks;
      blocks += run.blocks;
    }
    b += run.blocks;
  }
  return pieces > 1 + blocks / kFairPiece;
}

Result<std::uint64_t> FileIo::Impl::relocate(const InodeRef& inode, std::uint64_t first,
                                             std::uint64_t end, const Which& which) {
  ETCFS_CHECK(extents.load(inode));
  end = std::min(end, blocks_of(inode->size));
  if (first >= end) return 0;
  if (buffer.half_full() || io.consecutive_failures() > 0) return Reason::kWouldBlock;
  const DataUse data(inode);
  std::uint64_t moved = 0;
  while (!buffer.half_full()) {
    const Result<std::uint64_t> taken = take_to_move(inode, &first, end, which);
    if (!taken && moved == 0) return taken;
    if (!taken || *taken == 0) break;
    moved += *taken;
  }
  if (moved > 0)
    (void)writeback.write_once(inode);  // what fails is tried again, like any write-back
  fragmented.forget(inode->ino);        // that was us; free space may be in no larger pieces
  return moved;
}

Result<std::uint64_t> FileIo::Impl::take_to_move(const InodeRef& inode, std::uint64_t* block,
                                                 std::uint64_t end, const Which& which) {
  FileData& data = *inode->data;
  const std::lock_guard lock(data.lock);
  end = std::min(end, blocks_of(inode->size));
  for (std::uint64_t& b = *block; b < end;) {
    const auto memory = data.memory_at(b, std::min(end, b + kSegmentBlocks));
    MapRun run = memory.data ? MapRun{MapRun::Kind::kHole, memory.blocks, 0}
                             : published_at(*inode, b, b + memory.blocks);
    if (run.kind == MapRun::Kind::kData && which) {
      const block::DeviceRange part = which({run.device_block, run.blocks});
      if (part.blocks == 0) {
        run.kind = MapRun::Kind::kHole;
      } else {
        b += part.block - run.device_block;
        run = {MapRun::Kind::kData, part.blocks, part.block};
      }
    }
    if (run.kind != MapRun::Kind::kData) {
      b += run.blocks;
      continue;
    }
    SpaceReservation held(ledger, *inode);
    if (!ledger.reserve_spare(held, run.blocks)) return Reason::kNoSpace;
    block::Buffer buffer = block::Buffer::allocate(run.blocks << kBlockShift);
    // Nobody writes, and what no write-back has taken none publishes: so it is still the same
    // afterwards.
    const Result<void> read = reader.read_blocks(*inode, b, b + run.blocks, buffer.data());
    if (!read || inode->gone) {  // gone: deleted meanwhile; that looks for dirty blocks only once

      return read ? Result<std::uint64_t>(0) : read.error();
    }
    this->buffer.add_relocated(inode, b, std::move(buffer), held);
    b += run.blocks;
    return run.blocks;
  }
  return 0;
}

Result<std::uint64_t> FileIo::relocate(const InodeRef& inode, std::uint64_t first,
                                       std::uint64_t end, const Which& which) {
  return impl_->relocate(inode, first, end, which);
}
Result<bool> FileIo::scattered(const InodeRef& inode, std::uint64_t first, std::uint64_t end) {
  return impl_->scattered(inode, first, end);
}

}  // namespace etcfs::fs
