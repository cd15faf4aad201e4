#include "fs/file/ops/fallocator.h"

#include <algorithm>
#include <vector>

#include "fs/file/ops/extent_admission.h"
#include "rt/cancel.h"

namespace etcfs::fs {
namespace {

// Limits of the work between two yields.
constexpr std::uint64_t kMaxBatchBlocks = 2 * kGiB >> kBlockShift;
constexpr std::size_t kMaxBatchChanges = 256, kMaxSliceExtents = 16'384;

MapChange unwritten_extent(std::uint64_t file_block, block::DeviceRange range) {
  return {.file_block = file_block,
          .blocks = range.blocks,
          .device_block = range.block,
          .unwritten = true};
}

}  // namespace

// Holds a volume's room for blocks that get their extents in several steps.
class Fallocator::QuotaCharge {
 public:
  QuotaCharge(const ReservationLedger& ledger, const InodeState& inode)
      : ledger_(ledger), inode_(inode) {}
  ~QuotaCharge() { release(blocks_); }
  QuotaCharge(const QuotaCharge&) = delete;

  void add(std::uint64_t blocks) {
    blocks_ += blocks;
    ledger_.charge_quota(inode_, static_cast<std::int64_t>(blocks));
  }
  void release(std::uint64_t blocks) {
    blocks_ -= blocks;
    ledger_.charge_quota(inode_, -static_cast<std::int64_t>(blocks));
  }

 private:
  const ReservationLedger& ledger_;
  const InodeState& inode_;
  std::uint64_t blocks_ = 0;
};

Result<void> Fallocator::allocate(const InodeRef& inode, const Allocation& request) {
  if (request.offset > kMaxFileBytes || request.length > kMaxFileBytes - request.offset)
    return Reason::kFileTooBig;
  const std::uint64_t from = request.offset, to = from + request.length;
  ETCFS_CHECK(d_.extents.load(inode, from >> kBlockShift, blocks_of(to)));
  const std::uint64_t cluster = d_.clusters.prepare(inode, request);
  const DataUse data(inode);
  const std::lock_guard lock(data->lock);
  if (rt::cancelled()) return Reason::kInterrupted;
  ETCFS_CHECK(d_.writer.check_far_extents(inode, to));
  while (data->truncate.pending()) {
    if (inode->gone()) return Reason::kStale;
    ETCFS_CHECK(d_.writeback.write_once(inode));
  }
  ETCFS_CHECK(
      d_.clusters.allocate(inode, request, cluster,
                           std::bind_front(&Fallocator::change_bytes, this, inode, request.what)));
  if (!request.keep_size && to > inode->size()) ETCFS_CHECK(d_.writer.grow(inode, to));
  d_.buffer.touch(inode);
  return {};
}

Result<void> Fallocator::change_bytes(const InodeRef& inode, Mode mode, std::uint64_t from,
                                      std::uint64_t to) {
  while (true) {
    const auto extents = published(*inode).in(from >> kBlockShift, blocks_of(to), kMaxSliceExtents);
    if (extents.size() < kMaxSliceExtents) return change_slice(inode, mode, from, to);
    const std::uint64_t next = extents.back().get().file_block << kBlockShift;
    ETCFS_CHECK(change_slice(inode, mode, std::exchange(from, next), next));
    rt::yield_to_all();
  }
}

Result<void> Fallocator::change_slice(const InodeRef& inode, Mode mode, std::uint64_t from,
                                      std::uint64_t to) {
  const Blocks touched{from >> kBlockShift, blocks_of(to)};
  Blocks whole{blocks_of(from), to >> kBlockShift};
  // The last block has no bytes to preserve beyond the end of the file.
  if (to >= inode->size() && touched.end == blocks_of(inode->size())) whole.end = touched.end;
  ETCFS_CHECK(change_blocks(inode, mode, touched, whole));
  if (mode != Mode::kReserve) {
    ETCFS_CHECK(d_.writer.zero_within_block(inode, from, std::min(to, whole.first << kBlockShift)));
    if (whole.first <= whole.end)
      ETCFS_CHECK(d_.writer.zero_within_block(inode, whole.end << kBlockShift, to));
  }
  d_.uncommitted.add(*inode, {mode, from, to - from, /*keep_size=*/true});
  return {};
}

// Dirty blocks have their own reservation, but kZero drops them. It also replaces borrowed blocks.
std::uint64_t Fallocator::blocks_needed(const InodeState& inode, Mode mode, Blocks touched) {
  if (mode == Mode::kPunch) return 0;
  std::uint64_t blocks = 0;
  for (std::uint64_t b = touched.first; b < touched.end;) {
    const MapRun run = mode == Mode::kZero ? published_at(inode, b, touched.end)
                                           : placed_at(inode, b, touched.end);
    if (run.kind == MapRun::Kind::kHole || (run.borrowed && mode == Mode::kZero))
      blocks += run.blocks;
    b += run.blocks;
  }
  return blocks;
}

// The quota counts dirty and borrowed blocks already, so replacing them adds nothing.
std::uint64_t Fallocator::growth(const InodeState& inode, Mode mode, Blocks touched) {
  return mode == Mode::kPunch ? 0 : blocks_needed(inode, Mode::kReserve, touched);
}

// A punch adds an extent only if something is left on both sides of it.
Amount Fallocator::quota_of(const InodeState& inode, Mode mode, Blocks touched, Blocks whole) {
  const auto reads_as_zeros = [&] {
    const MapRun run = published_at(inode, whole.first, whole.end);
    return run.kind == MapRun::Kind::kUnwritten && whole.first + run.blocks == whole.end;
  };
  const bool keeps_extents = mode == Mode::kReserve ||
                             (mode == Mode::kZero && whole.first < whole.end && reads_as_zeros());
  const int splits = keeps_extents ? 0 : ExtentStore::splits(inode, whole.first, whole.end);
  return ReservationLedger::quota_for(growth(inode, mode, touched),
                                      mode == Mode::kPunch ? splits / 2 : splits);
}

Result<void> Fallocator::change_blocks(const InodeRef& inode, Mode mode, Blocks touched,
                                       Blocks whole) {
  if (mode != Mode::kReserve && whole.first < whole.end && d_.writer.metadata_full()) {
    const std::int64_t added =
        added_extents(*inode, whole.first, whole.end) - (mode == Mode::kPunch ? 1 : 0);
    if (!full_etcd_admits(*inode, added, d_.writer.etcd_fill())) return Reason::kMetadataFull;
  }
  SpaceReservation reservation(d_.ledger, *inode);
  while (true) {
    ETCFS_CHECK(reserve(inode, mode, touched, whole, reservation));  // may wait for writeback
    const WritebackTurns::Exclusion no_writeback(inode->data->turns);
    if (blocks_needed(*inode, mode, touched) > reservation.blocks() ||
        !d_.ledger.within_quota(*inode, quota_of(*inode, mode, touched, whole)))
      continue;
    QuotaCharge charge(d_.ledger, *inode);
    charge.add(growth(*inode, mode, touched));
    if (mode != Mode::kReserve) ETCFS_CHECK(clear(inode, mode, whole, charge));
    return mode == Mode::kPunch ? Result<void>() : fill_holes(inode, touched, reservation, charge);
  }
}

Result<void> Fallocator::reserve(const InodeRef& inode, Mode mode, Blocks touched, Blocks whole,
                                 SpaceReservation& reservation) {
  while (true) {
    const Amount quota = quota_of(*inode, mode, touched, whole);
    if (!d_.ledger.within_quota(*inode, quota)) {
      reservation.reset();
      ETCFS_CHECK(d_.ledger.obtain_quota(*inode, quota));
      continue;
    }
    const std::uint64_t needed = blocks_needed(*inode, mode, touched);
    if (needed <= reservation.blocks()) return {};
    if (d_.writer.metadata_full()) return Reason::kMetadataFull;
    const auto admitted = d_.ledger.admit(reservation, inode, {.blocks = needed, .growth = needed});
    if (admitted) continue;
    if (admitted.error() != Reason::kNoSpace) return admitted;
    // Dirty blocks that are to be zeroed need no second reservation once they are written back.
    ETCFS_CHECK(d_.writeback.write_once(inode));
    if (blocks_needed(*inode, mode, touched) >= needed) return admitted;
  }
}

// kPunch turns the blocks into holes, and kZero marks them unwritten. `charge` keeps the room of
// the blocks that kZero drops, until fill_holes() replaces them.
Result<void> Fallocator::clear(const InodeRef& inode, Mode mode, Blocks blocks,
                               QuotaCharge& charge) {
  bool marked = false;
  for (std::uint64_t b = blocks.first; b < blocks.end;) {
    ETCFS_CHECK(d_.stream.wait_room());
    const std::uint64_t first = b;
    std::vector<MapChange> changes;
    std::uint64_t budget = kMaxBatchBlocks;
    while (b < blocks.end && budget > 0 && changes.size() < kMaxBatchChanges) {
      MapRun run = published_at(*inode, b, blocks.end);
      if (run.kind != MapRun::Kind::kHole) {
        run.blocks = std::min(run.blocks, budget);
        budget -= run.blocks;
        if (mode == Mode::kPunch || run.borrowed) {
          changes.push_back({.file_block = b, .blocks = run.blocks, .hole = true});
        } else if (run.kind == MapRun::Kind::kData) {
          changes.push_back(unwritten_extent(b, {run.device_block, run.blocks}));
          marked = true;
        }
      }
      b += run.blocks;
    }
    charge.add(blocks_needed(*inode, mode, {first, b}) - growth(*inode, mode, {first, b}));
    // Nothing blocks between these two, so a restarted process finds both or neither.
    d_.buffer.punch(*inode, first, b);
    commit_batch(inode, changes);
  }
  // Unwritten blocks take new data in place. Before the commit, a crash would expose that data.
  return marked ? d_.stream.sync() : Result<void>();
}

Result<void> Fallocator::fill_holes(const InodeRef& inode, Blocks blocks,
                                    SpaceReservation& reservation, QuotaCharge& charge) {
  const auto block_after = [](const MapRun& run) {
    return run.kind == MapRun::Kind::kHole || run.device_block == 0 ? 0
                                                                    : run.device_block + run.blocks;
  };
  std::uint64_t near =
      blocks.first == 0 ? 0 : block_after(published_at(*inode, blocks.first - 1, blocks.first));
  for (std::uint64_t b = blocks.first; b < blocks.end;) {
    ETCFS_CHECK(d_.stream.wait_room());
    // In fragmented free space, one call can add any number of extents.
    if (reservation.blocks() > 0 && d_.writer.metadata_full()) return Reason::kMetadataFull;
    if (reservation.blocks() > 0) ETCFS_CHECK(d_.ledger.ensure_backed());
    // Nothing blocks from here to the commit.
    std::vector<MapChange> changes;
    std::uint64_t budget = kMaxBatchBlocks;
    while (b < blocks.end && budget > 0 && changes.size() < kMaxBatchChanges) {
      const MapRun run = placed_at(*inode, b, blocks.end);
      if (run.kind != MapRun::Kind::kHole) {
        near = block_after(run);
        b += run.blocks;
        continue;
      }
      for (const block::DeviceRange range : d_.ledger.allocate(
               *inode, std::min(run.blocks, budget), near, kMaxBatchChanges - changes.size())) {
        budget -= range.blocks;
        reservation.hand_over(range.blocks);
        charge.release(range.blocks);
        changes.push_back(unwritten_extent(b, range));
        b += range.blocks;
        near = range.end();
      }
    }
    if (b > kFarBlock && far_extents(*inode) + changes.size() > kMaxFarExtents) {
      std::vector<block::DeviceRange> ranges;
      for (const MapChange& change : changes)
        ranges.push_back({change.device_block, change.blocks});
      d_.ledger.abandon(ranges);
      return Reason::kFileTooBig;
    }
    commit_batch(inode, changes);
  }
  return {};
}

// Updates the timestamps with each batch, because a later one may fail.
void Fallocator::commit_batch(const InodeRef& inode, std::span<const MapChange> changes) {
  d_.extents.remap(*inode, changes);
  d_.buffer.touch(inode);
  rt::yield();
}

}  // namespace etcfs::fs
