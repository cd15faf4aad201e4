#include "fs/file/ops/file_writer.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <map>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "fs/file/ops/extent_admission.h"
#include "rt/cancel.h"

namespace etcfs::fs {
namespace {

// Writeback of a file with this much dirty data starts at once. It then keeps pace with the writer,
// which reuses a few buffers that are still in the CPU's caches.
constexpr std::uint64_t kStreamingBytes = 32 * kMiB;
constexpr std::array<std::byte, kBlockBytes> kZeroBlock{};

}  // namespace

// The state of one write between its two phases. Growing a file is a write of no bytes.
struct FileWriter::Plan {
  Plan(ReservationLedger& ledger, InodeState& file, std::uint64_t from_byte, std::uint64_t to_byte)
      : inode(file),
        from(from_byte),
        to(to_byte),
        first(from >> kBlockShift),
        end(from == to ? first : blocks_of(to)),
        reservation(ledger, file) {}

  bool has_bytes() const { return from < to; }
  bool starts_in_block() const { return has_bytes() && from % kBlockBytes != 0; }
  bool ends_in_block() const { return has_bytes() && to % kBlockBytes != 0; }
  bool ends_unwritten() const {
    return placed_at(inode, first, first + 1).kind == MapRun::Kind::kUnwritten ||
           placed_at(inode, end - 1, end).kind == MapRun::Kind::kUnwritten;
  }
  SpaceReservation* reservation_for(const MapRun& target) {
    return target.kind == MapRun::Kind::kHole ? &reservation : nullptr;
  }
  bool fits_full_etcd(double fill) const;
  std::optional<std::uint64_t> find_old_tail() const;
  std::optional<std::uint64_t> next_block_to_read() const;
  void copy_old_content(std::uint64_t block, std::byte* into) const;

  const InodeState& inode;
  const std::uint64_t from, to;    // bytes
  const std::uint64_t first, end;  // blocks
  // The block with the old end of the file, if it needs zeros and is outside [first, end).
  std::optional<std::uint64_t> old_tail;
  std::map<std::uint64_t, block::Buffer> read_blocks;
  SpaceReservation reservation;
  ClusterPadder::Padding padding;
  bool pads = true;
  bool forwarded = false;
  bool mapped = false;     // the writeback of stores that a program has made already
  bool remaps = false;     // it changes the extents
  bool overdraws = false;  // its quota
};

bool FileWriter::Plan::fits_full_etcd(double fill) const {
  return full_etcd_admits_write(inode, first, end, mapped, fill) ||
         (!padding.empty() &&
          full_etcd_admits_write(inode, std::min(first, padding.front().first),
                                 std::max(end, padding.back().end), mapped, fill));
}

// Only a dirty block is known to hold zeros beyond the end of the file.
std::optional<std::uint64_t> FileWriter::Plan::find_old_tail() const {
  const std::uint64_t block = inode.size() >> kBlockShift;
  if (to <= inode.size() || inode.size() % kBlockBytes == 0 || (block >= first && block < end))
    return std::nullopt;
  if (inode.data->buffered.is_dirty(block) ||
      placed_at(inode, block, block + 1).kind != MapRun::Kind::kData)
    return std::nullopt;
  return block;
}

// A block that changes in part, and whose old content is only on the device.
std::optional<std::uint64_t> FileWriter::Plan::next_block_to_read() const {
  const auto missing = [&](std::uint64_t block) {
    if (block << kBlockShift >= inode.size() || read_blocks.contains(block)) return false;
    if (inode.data->buffered.memory_at(block, block + 1).data || inode.data->copies.find(block))
      return false;
    return published_at(inode, block, block + 1).kind == MapRun::Kind::kData;
  };
  if (starts_in_block() && missing(first)) return first;
  if (ends_in_block() && to < inode.size() && missing(end - 1)) return end - 1;
  if (old_tail && missing(*old_tail)) return old_tail;
  return std::nullopt;
}

// Copies the block as it was before this write, with zeros beyond the end of the file.
void FileWriter::Plan::copy_old_content(std::uint64_t block, std::byte* into) const {
  std::size_t copied = 0;
  if (const std::uint64_t start = block << kBlockShift; start < inode.size()) {
    const std::byte* old = inode.data->buffered.memory_at(block, block + 1, false).data;
    if (!old)
      old = read_blocks.contains(block) ? read_blocks.at(block).data()
                                        : inode.data->copies.find(block);
    if (old) {
      copied = std::min<std::uint64_t>(kBlockBytes, inode.size() - start);
      std::memcpy(into, old, copied);
    }
  }
  std::memset(into + copied, 0, kBlockBytes - copied);
}

// --- Operations

Result<std::uint64_t> FileWriter::write(const InodeRef& inode, std::uint64_t offset,
                                        std::span<const std::byte> bytes, bool append,
                                        block::Buffer* buffer, bool mapped,
                                        const std::function<bool(std::uint64_t)>& admit) {
  if (bytes.empty()) return append ? inode->size() : offset;
  if (admit && !d_.buffer.has_room(bytes.size())) return Reason::kBusy;  // the sender may have room
  ETCFS_CHECK(d_.scheduler.throttle(inode, bytes.size()));
  const DataUse data(inode);
  const std::lock_guard lock(data->lock);
  if (rt::cancelled()) return Reason::kInterrupted;
  if (append) offset = inode->size();
  if (offset >= kMaxFileBytes || bytes.size() > kMaxFileBytes - offset) return Reason::kFileTooBig;
  Plan plan(d_.ledger, *inode, offset, offset + bytes.size());
  plan.mapped = mapped;
  plan.forwarded = admit != nullptr;
  ETCFS_CHECK(check_far_extents(inode, plan.to));
  ETCFS_CHECK(prepare(inode, plan));

  if (admit && !admit(offset)) return Reason::kTooLate;
  expect_commit(*inode, plan);
  rewrite_old_tail(*inode, plan);
  if (!buffer || !adopt_buffer(*inode, plan, *buffer)) copy_bytes(*inode, plan, bytes);
  FileRecord(*inode).grow_to(plan.to);
  d_.padder.add(*inode, plan.padding);
  d_.buffer.touch(inode, /*forwarded=*/admit != nullptr);
  if (data->buffered.dirty_blocks() * kBlockBytes >= kStreamingBytes) d_.scheduler.expedite(inode);
  return offset;
}

void FileWriter::write_allocated(const InodeRef& inode, std::uint64_t offset,
                                 std::span<const std::byte> bytes) {
  if (!d_.extents.load(inode, offset >> kBlockShift, blocks_of(offset + bytes.size()))) return;
  const DataUse data(inode);
  const std::uint64_t end = offset + bytes.size();
  for (std::uint64_t at = offset; at < end;) {
    const std::uint64_t block = at >> kBlockShift;
    const MapRun run = placed_at(*inode, block, blocks_of(end));
    const std::uint64_t next = std::min(end, (block + run.blocks) << kBlockShift);
    if (run.kind != MapRun::Kind::kHole &&
        !write(inode, at, bytes.subspan(at - offset, next - at), false, nullptr, /*mapped=*/true))
      return;
    at = next;
  }
}

Result<void> FileWriter::truncate(const InodeRef& inode, std::uint64_t new_size) {
  if (new_size > kMaxFileBytes) return Reason::kFileTooBig;
  ETCFS_CHECK(d_.extents.load(inode, new_size >> kBlockShift, UINT64_MAX));
  const DataUse data(inode);
  const std::lock_guard lock(data->lock);
  if (rt::cancelled()) return Reason::kInterrupted;
  if (new_size > inode->size()) {
    ETCFS_CHECK(grow(inode, new_size));
  } else {  // an unchanged size still frees the blocks preallocated beyond it
    d_.buffer.truncate(*inode, new_size);
    FileRecord(*inode).resize(new_size);
  }
  d_.buffer.touch(inode);
  return {};
}

Result<void> FileWriter::grow(const InodeRef& inode, std::uint64_t new_size) {
  Plan plan(d_.ledger, *inode, new_size, new_size);
  ETCFS_CHECK(prepare(inode, plan));
  rewrite_old_tail(*inode, plan);
  FileRecord(*inode).resize(new_size);
  return {};
}

Result<void> FileWriter::zero_within_block(const InodeRef& inode, std::uint64_t from,
                                           std::uint64_t to) {
  to = std::min(to, inode->size());
  if (from >= to) return {};
  Plan plan(d_.ledger, *inode, from, to);
  if (placed_at(*inode, plan.first, plan.end).kind != MapRun::Kind::kData) return {};
  plan.pads = false;  // that would fill the hole beside it again
  ETCFS_CHECK(prepare(inode, plan));
  expect_commit(*inode, plan);
  copy_bytes(*inode, plan, std::span(kZeroBlock).first(to - from));
  return {};
}

// The bytes lie within the file, and within one allocation cluster.
Result<void> FileWriter::write_zeros(const InodeRef& inode, std::uint64_t from, std::uint64_t to) {
  Plan plan(d_.ledger, *inode, from, to);
  ETCFS_CHECK(prepare(inode, plan));
  expect_commit(*inode, plan);
  copy_bytes(*inode, plan, std::vector<std::byte>(to - from));
  WriteBuffer::mark_cleared(*inode, plan.first, plan.end);
  d_.padder.add(*inode, plan.padding);
  d_.buffer.touch(inode);
  return {};
}

// --- The phase that blocks

void FileWriter::learn_mode(const InodeState& inode) {
  if (!d_.policy.mode_of(inode).mode) d_.host.learn_overwrite_mode(inode.rec().volume);
}

std::size_t far_extents(const InodeState& inode) {
  const auto is_far = [](const meta::Extent& e) { return e.file_block >= kFarBlock; };
  auto count = static_cast<std::size_t>(
      std::ranges::count_if(published(inode).in(kFarBlock, UINT64_MAX), is_far));
  const auto add = [&](const SegmentMap& segments) {
    for (auto it = segments.lower_bound(kFarBlock); it != segments.end(); ++it)
      count += it->second.blocks;
  };
  add(inode.data->buffered.dirty());
  for (const WriteSet& set : inode.data->buffered.sets()) add(set.segments);
  return count;
}

Result<void> FileWriter::check_far_extents(const InodeRef& inode, std::uint64_t end) {
  if (blocks_of(end) <= kFarBlock) return {};
  ETCFS_CHECK(d_.extents.load(inode, kFarBlock, UINT64_MAX));
  if (far_extents(*inode) < kMaxFarExtents) return {};
  ETCFS_CHECK(d_.writeback.write_once(inode));  // makes the count exact
  if (far_extents(*inode) >= kMaxFarExtents) return Reason::kFileTooBig;
  return {};
}

// Writeback changes the file while this blocks, so it repeats until nothing is missing.
Result<void> FileWriter::prepare(const InodeRef& inode, Plan& plan) {
  ETCFS_CHECK(d_.extents.load(inode, std::min(plan.first, inode->size() >> kBlockShift), plan.end));
  learn_mode(*inode);
  if (only_overwrites(*inode, plan)) return {};
  follow_arenas(*inode, plan);
  // A lock release or a suspension may be waiting for mapped pages.
  if (plan.pads)
    plan.padding = d_.padder.prepare(*inode, plan.first, plan.end, std::max(inode->size(), plan.to),
                                     /*may_wait=*/!plan.mapped);
  while (true) {
    plan.old_tail = plan.find_old_tail();
    std::vector<std::pair<std::uint64_t, std::byte*>> missing;
    while (const auto block = plan.next_block_to_read()) {
      block::Buffer& content = plan.read_blocks[*block] = block::Buffer::allocate(kBlockBytes);
      missing.emplace_back(*block, content.data());
    }
    if (!missing.empty()) {
      ETCFS_CHECK(d_.reader.read_each(*inode, missing));
      continue;
    }
    const SpaceDemand demand = demand_of(*inode, plan);
    plan.remaps = plan.has_bytes() && (demand.blocks + demand.held > 0 || plan.ends_unwritten());
    if (plan.remaps && metadata_full() && !plan.fits_full_etcd(etcd_fill())) {
      // The owner of an arena needs no extent to write in place.
      const auto ranges = d_.policy.writable_by_owner(*inode, plan.first, plan.end);
      if (ranges.empty() || demand.growth + demand.held > 0 || demand.blocks == 0)
        return Reason::kMetadataFull;
      if (!plan.mapped) {  // otherwise write() asks for the arenas without waiting
        ETCFS_CHECK(d_.space.request_arenas(ranges));
        if (demand_of(*inode, plan).blocks >= demand.blocks) return Reason::kMetadataFull;
        continue;
      }
    }
    if (!d_.ledger.within_quota(*inode, quota_of(*inode, plan, demand))) {
      ETCFS_CHECK(obtain_quota(*inode, plan, demand));
    } else if (demand.blocks > plan.reservation.blocks()) {
      ETCFS_CHECK(reserve(inode, plan, demand));
    } else {
      if (plan.mapped)
        d_.holes.fill(*inode, demand.growth + demand.held, demand.held, plan.reservation);
      return {};
    }
  }
}

// Succeeds if the plan is worth another attempt.
Result<void> FileWriter::obtain_quota(const InodeState& inode, Plan& plan, SpaceDemand demand) {
  plan.reservation.reset();
  const Amount quota = quota_of(inode, plan, demand);
  const Result<void> obtained = d_.ledger.obtain_quota(inode, quota);
  if (obtained || obtained.error() != Reason::kQuota) return obtained;
  // The attempt may have renewed the credit for mapped overwrites.
  if (quota_of(inode, plan, demand) == Amount{}) return {};
  plan.overdraws = plan.mapped && d_.host.may_overdraw(QuotaScope::of(inode), quota);
  return plan.overdraws ? Result<void>() : obtained;
}

// The usual write of a guest or a database: whole blocks of one extent, in place. It needs no
// arena, padding, old content, quota or space.
bool FileWriter::only_overwrites(const InodeState& inode, const Plan& plan) const {
  if (!plan.has_bytes() || plan.starts_in_block() || plan.ends_in_block() || plan.to > inode.size())
    return false;
  const MapRun target = d_.policy.target(inode, plan.first, plan.end);
  return target.kind == MapRun::Kind::kData && plan.first + target.blocks == plan.end;
}

// Only an arena's owner writes in place. A small file is not worth waiting for another node.
// Mapped pages never wait, because a suspension has to write them back before the lease expires.
void FileWriter::follow_arenas(const InodeState& inode, const Plan& plan) {
  const auto ranges = d_.policy.writable_by_owner(inode, plan.first, plan.end);
  if (ranges.empty()) return;
  d_.space.want_arenas(ranges, {.asks_owner = d_.policy.mode_of(inode).allows_in_place(false),
                                .waits = !d_.host.lease_expired() && !plan.mapped,
                                .waits_for_owner = inode.size() >= kLargeFileBytes});
}

std::uint64_t FileWriter::blocks_to_reserve(const InodeState& inode, std::uint64_t first,
                                            std::uint64_t end) const {
  std::uint64_t blocks = 0;
  for (std::uint64_t b = first; b < end;) {
    if (const Segment* segment = find_segment(inode.data->buffered.dirty(), b)) {
      b = segment->end();
      continue;
    }
    const MapRun target = d_.policy.target(inode, b, inode.data->buffered.next_dirty(b, end));
    if (target.kind == MapRun::Kind::kHole) blocks += target.blocks;
    b += target.blocks;
  }
  return blocks;
}

SpaceDemand FileWriter::demand_of(const InodeState& inode, const Plan& plan) const {
  SpaceDemand demand{.blocks = blocks_to_reserve(inode, plan.first, plan.end)};
  if (plan.mapped) demand.patience = SpaceDemand::Patience::kUnlimited;
  if (plan.forwarded) demand.patience = SpaceDemand::Patience::kNone;
  if (plan.old_tail) demand.blocks += blocks_to_reserve(inode, *plan.old_tail, *plan.old_tail + 1);
  for (std::uint64_t b = plan.first; b < plan.end && demand.growth < demand.blocks;) {
    const MapRun run = placed_at(inode, b, plan.end);
    if (run.kind == MapRun::Kind::kHole) demand.growth += run.blocks;
    b += run.blocks;
  }
  if (plan.mapped) {
    demand.held = std::min({demand.growth, demand.blocks, d_.holes.reserved(inode.ino)});
    demand.growth -= demand.held;
    demand.blocks -= demand.held;
  }
  return demand;
}

// A write in place, or to blocks that are dirty already, leaves the extents as they are.
Amount FileWriter::quota_of(const InodeState& inode, const Plan& plan, SpaceDemand demand) const {
  if (inode.rec().volume == VolumeId{} || !plan.has_bytes() || plan.overdraws) return {};
  // A suspended node cannot renew its credit, and the rejoin repeats only what it has buffered.
  if (plan.mapped && demand.growth == 0 &&
      (d_.ledger.admits_mapped_overwrite(inode) || d_.host.lease_expired()))
    return {};
  return ReservationLedger::quota_for(
      demand.growth, plan.remaps ? ExtentStore::splits(inode, plan.first, plan.end) : 0);
}

// Succeeds if the blocks are reserved, or if the demand has fallen meanwhile.
Result<void> FileWriter::reserve(const InodeRef& inode, Plan& plan, SpaceDemand demand) {
  const auto is_pinned = [&] {
    const std::uint64_t first = plan.old_tail.value_or(plan.first);
    return d_.space.any_pinned(mapped_ranges(*inode, first, std::max(plan.end, first + 1)));
  };
  if (demand.blocks > demand.growth &&
      d_.space.unreserved_blocks() < demand.blocks + d_.space.overwrite_reserve()) {
    ETCFS_TRY(demand.frees_nothing, is_pinned());
  }
  const Result<void> admitted = d_.ledger.admit(plan.reservation, inode, demand);
  if (admitted || admitted.error() != Reason::kNoSpace) return admitted;
  if (demand.growth == 0) {
    // Not even the reserve is left, but the owner of an arena needs no space to write in place.
    auto ranges = d_.policy.writable_by_owner(*inode, plan.first, plan.end);
    if (ranges.empty() && plan.old_tail)
      ranges = d_.policy.writable_by_owner(*inode, *plan.old_tail, *plan.old_tail + 1);
    if (!ranges.empty()) ETCFS_CHECK(d_.space.request_arenas(ranges));
  }
  const auto has_fallen = [&] {
    return demand_of(*inode, plan).blocks < demand.blocks ||
           (demand.frees_nothing && !is_pinned().value_or(true));
  };
  if (has_fallen() || d_.host.make_room(inode->rec().volume)) return {};
  if (has_fallen()) return {};  // a release may have ended in between
  if (plan.mapped && d_.ledger.overdraw(plan.reservation, inode, demand.blocks)) return {};
  return admitted;
}

// --- The phase that does not block

void FileWriter::expect_commit(const InodeState& inode, const Plan& plan) {
  if (plan.remaps && !d_.space.restoring())
    d_.buffer.expect_commit(commit_bytes(inode, plan.first, plan.end),
                            d_.host.etcd_writeback_bytes());
}

void FileWriter::rewrite_old_tail(InodeState& inode, Plan& plan) {
  if (!plan.old_tail) return;
  const std::uint64_t block = *plan.old_tail;
  const MapRun target = d_.policy.target(inode, block, block + 1);
  const auto dirty = d_.buffer.add_blocks(inode, block, 1, plan.reservation_for(target));
  plan.copy_old_content(block, dirty.data());
  inode.data->copies.invalidate(block, block + 1);
}

// Makes the caller's buffer a segment, if the write fills at least half of it with whole blocks of
// which none is dirty. Returns false if the data must be copied.
bool FileWriter::adopt_buffer(InodeState& inode, Plan& plan, block::Buffer& buffer) {
  FileData& data = *inode.data;
  const std::uint64_t blocks = plan.end - plan.first;
  if (plan.starts_in_block() || (plan.ends_in_block() && plan.to < inode.size())) return false;
  if (blocks > kSegmentBlocks || 2 * blocks < buffer.size() >> kBlockShift) return false;
  if (data.buffered.is_dirty(plan.first) ||
      data.buffered.next_dirty(plan.first, plan.end) < plan.end)
    return false;
  const MapRun target = d_.policy.target(inode, plan.first, plan.end);
  if (target.blocks < blocks) return false;
  std::memset(buffer.data() + (plan.to - plan.from), 0, (plan.end << kBlockShift) - plan.to);
  d_.buffer.add_buffer(inode, plan.first, blocks, std::move(buffer), plan.reservation_for(target));
  data.copies.invalidate(plan.first, plan.end);
  return true;
}

void FileWriter::copy_bytes(InodeState& inode, Plan& plan, std::span<const std::byte> bytes) {
  FileData& data = *inode.data;
  for (std::uint64_t b = plan.first; b < plan.end;) {
    std::span<std::byte> dirty = data.buffered.writable(b, plan.end);
    if (dirty.empty()) {
      const MapRun target = d_.policy.target(inode, b, data.buffered.next_dirty(b, plan.end));
      dirty = d_.buffer.add_blocks(inode, b, target.blocks, plan.reservation_for(target));
      const std::uint64_t last = b + (dirty.size() >> kBlockShift) - 1;
      const bool head = b == plan.first && plan.starts_in_block();
      const bool tail = last == plan.end - 1 && plan.ends_in_block();
      if (head) plan.copy_old_content(b, dirty.data());
      if (tail && !(head && last == b)) plan.copy_old_content(last, dirty.last(kBlockBytes).data());
    }
    const std::uint64_t from = std::max(plan.from, b << kBlockShift);
    const std::uint64_t to = std::min(plan.to, (b << kBlockShift) + dirty.size());
    std::memcpy(dirty.data() + from % kBlockBytes, bytes.data() + (from - plan.from), to - from);
    b += dirty.size() >> kBlockShift;
  }
  data.copies.invalidate(plan.first, plan.end);
}

}  // namespace etcfs::fs
