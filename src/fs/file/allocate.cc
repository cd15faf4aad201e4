// fallocate: blocks reserved, zeroed, given back.
//
// What is reserved stands in the published map as *unwritten* extents: the blocks are the file's,
// and read as zeros until a write-back has written into them, flushed, and published them as
// written (I4). So nobody ever sees what stood there before.
//
// All of it goes into the published map by steps that are appended before the answer, while no
// write set of the file is under way. What the order protects:
//   a pending cut goes out first, with what was written after it: no step leaves an empty file;
//   space is promised before anything changes: who is refused finds the file as it was;
//   dirty bytes are dropped in the moment in which the step that clears their blocks is appended: a
//     successor of this process finds both or neither;
//   blocks that were written and are unwritten now take new bytes once that has committed: else
//     those could stand in the file as it was, after a crash or by a late write of a dead node;
//   the bytes at the edges follow as any other written ones: on a full device, where those need new
//     blocks, a punch has given some back by then;
//   the size comes last, as with a truncate that grows.
// A crash between two steps leaves a part of the range done, from its beginning on.
#include <array>
#include <cstring>

#include "fs/file/file_io_impl.h"

namespace etcfs::fs {
namespace {

constexpr std::uint64_t kPartBlocks = 64 * kGiB >> kBlockShift;  // steps appended at once are for
constexpr std::size_t kPartChanges = 256;
constexpr std::array<std::byte, kBlockBytes> kZeros{};

}  // namespace

Result<void> FileIo::Impl::allocate(const InodeRef& inode, const Allocation& asked) {
  using What = Allocation::What;
  if (asked.offset > kMaxFileBytes || asked.length > kMaxFileBytes - asked.offset)
    return Reason::kFileTooBig;
  const std::uint64_t end = asked.offset + asked.length;
  ETCFS_CHECK(extents.load(inode));
  DataUse data(inode);
  std::lock_guard lock(data->lock);
  if (rt::cancelled()) return Reason::kInterrupted;
  ETCFS_CHECK(writer.check_far_extents(inode, end));
  ETCFS_CHECK(publish_cut(inode));
  const Blocks touched{asked.offset >> kBlockShift, blocks_of(end)};
  Blocks whole{blocks_of(asked.offset), end >> kBlockShift};
  // What stands behind the end of the file in its last block is nobody's.
  if (end >= inode->size && touched.end == blocks_of(inode->size)) whole.end = touched.end;
  {
    SpaceReservation held(ledger, *inode);
    Turns turns(*data);
    ETCFS_CHECK(take_turns(inode, asked, touched, held, turns));
    if (asked.what != What::kReserve && whole.first < whole.end)
      ETCFS_CHECK(clear(inode, whole, asked.what == What::kPunch));
    if (asked.what != What::kPunch) ETCFS_CHECK(fill_holes(inode, touched, held));
  }
  if (asked.what != What::kReserve) {
    ETCFS_CHECK(
        writer.zero_within_block(inode, asked.offset, std::min(end, whole.first << kBlockShift)));
    if (whole.first <= whole.end)
      ETCFS_CHECK(writer.zero_within_block(inode, whole.end << kBlockShift, end));
  }
  if (!asked.keep_size && end > inode->size) {
    ETCFS_CHECK(writer.grow(inode, end));
    inode->size = end;
  }
  buffer.touch(inode);
  return {};
}

// The caller holds the file's lock: no other cut comes.
Result<void> FileIo::Impl::publish_cut(const InodeRef& inode) {
  while (inode->data->cut != kNoCut) {
    if (inode->gone) return Reason::kStale;
    ETCFS_CHECK(writeback.write_once(inode));
  }
  return {};
}

// Both turns, and a reservation for all blocks that will be without a place. Write-backs that end
// meanwhile may change how many those are.
Result<void> FileIo::Impl::take_turns(const InodeRef& inode, const Allocation& asked, Blocks blocks,
                                      SpaceReservation& held, Turns& turns) {
  const auto needed = [&] {
    std::uint64_t n = 0;
    if (asked.what == Allocation::What::kPunch) return n;
    const bool drops = asked.what == Allocation::What::kZero;
    for (std::uint64_t b = blocks.first; b < blocks.end;) {
      const MapRun run =
          drops ? published_at(*inode, b, blocks.end) : placed_at(*inode, b, blocks.end);
      if (run.kind == MapRun::Kind::kHole) n += run.blocks;
      b += run.blocks;
    }
    return n;
  };
  while (true) {
    const std::uint64_t need = needed();
    if (need <= held.blocks()) {
      if (turns.write.owns_lock()) return {};
      turns.write.lock();
      turns.publish.lock();
      continue;
    }
    if (turns.write.owns_lock()) {  // a reservation may wait for write-backs
      turns.publish.unlock();
      turns.write.unlock();
    }
    if (d.metadata_full && d.metadata_full()) return Reason::kMetadataFull;

    const Result<void> reserved = ledger.admit(held, inode, {.blocks = need, .growth = need});
    if (reserved) continue;
    if (reserved.error() != Reason::kNoSpace) return reserved;
    // Dirty blocks that are to be zeroed need no second reservation once they are written back.
    ETCFS_CHECK(writeback.write_once(inode));
    if (needed() >= need) return reserved;
  }
}

// Whole blocks become holes, or unwritten where they are.
Result<void> FileIo::Impl::clear(const InodeRef& inode, Blocks blocks, bool punch) {
  bool emptied = false;
  for (std::uint64_t b = blocks.first; b < blocks.end;) {
    ETCFS_CHECK(d.stream.wait_room());
    // Nothing blocks from here to the steps.
    const std::uint64_t from = b;
    std::vector<MapChange> changes;
    for (std::uint64_t n = 0; b < blocks.end && n < kPartBlocks && changes.size() < kPartChanges;) {
      MapRun run = published_at(*inode, b, blocks.end);
      if (run.kind != MapRun::Kind::kHole) {
        run.blocks = std::min(run.blocks, kPartBlocks - n);
        n += run.blocks;
        if (punch)
          changes.push_back({.file_block = b, .blocks = run.blocks, .hole = true});
        else if (run.kind == MapRun::Kind::kData)
          changes.push_back({b, run.blocks, run.device_block, false, true});
      }
      b += run.blocks;
    }
    buffer.punch(*inode, from, b);
    change_map(inode, changes);
    rt::yield();
    emptied = emptied || (!punch && !changes.empty());
  }
  return emptied ? d.stream.sync() : Result<void>{};
}

Result<void> FileIo::Impl::fill_holes(const InodeRef& inode, Blocks blocks,
                                      SpaceReservation& held) {
  std::uint64_t near = 0;  // behind the block before
  if (blocks.first > 0) {
    const MapRun before = published_at(*inode, blocks.first - 1, blocks.first);
    if (before.kind != MapRun::Kind::kHole) near = before.device_block + 1;
  }
  for (std::uint64_t b = blocks.first; b < blocks.end;) {
    ETCFS_CHECK(d.stream.wait_room());
    // Replaces reserved blocks that a quarantine took away. Nothing blocks from here to the steps.
    if (held.blocks() > 0) ETCFS_CHECK(ledger.ensure_backed());
    std::vector<MapChange> changes;
    for (std::uint64_t n = 0; b < blocks.end && n < kPartBlocks && changes.size() < kPartChanges;) {
      MapRun run = placed_at(*inode, b, blocks.end);
      if (run.kind != MapRun::Kind::kHole) {
        near = run.device_block == 0 ? 0 : run.device_block + run.blocks;
        b += run.blocks;
        continue;
      }
      run.blocks = std::min(run.blocks, kPartBlocks - n);
      held.hand_over(run.blocks);
      n += run.blocks;
      for (const block::DeviceRange& place : ledger.allocate(*inode, run.blocks, near)) {
        changes.push_back({b, place.blocks, place.block, false, true});
        b += place.blocks;
        near = place.end();
      }
    }
    if (b > kFarBlock && far_extents(*inode) + changes.size() > kMaxFarExtents) {
      std::vector<block::DeviceRange> places;
      for (const MapChange& c : changes) places.push_back({c.device_block, c.blocks});
      ledger.abandon(places);
      return Reason::kFileTooBig;
    }
    change_map(inode, changes);
    rt::yield();
  }
  return {};
}

// With the times as they are then, whatever fails later.
void FileIo::Impl::change_map(const InodeRef& inode, const std::vector<MapChange>& changes) {
  extents.remap(*inode, changes);
  buffer.touch(inode);
}

}  // namespace etcfs::fs
