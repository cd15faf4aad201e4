// Writing: bytes go into dirty segments. All that may block (room, the old content of blocks that
// are written in part, a reservation) comes first; then the bytes are taken without a blocking
// call, so a write-back sees a write whole or not at all, and so does a reader.
#include <algorithm>
#include <cstring>
#include <utility>

#include "fs/file/file_io_impl.h"

namespace etcfs::fs {

bool FileIo::Impl::WritePlan::has_edge(std::uint64_t block) const {
  return std::any_of(edges.begin(), edges.end(), [&](const Edge& e) { return e.block == block; });
}

Result<std::uint64_t> FileIo::Impl::write(const InodeRef& inode, std::uint64_t offset,
                                          std::span<const std::byte> bytes, bool append,
                                          block::Buffer* buffer) {
  if (bytes.empty()) return append ? inode->size : offset;
  ETCFS_CHECK(scheduler.throttle(inode, bytes.size()));
  ETCFS_CHECK(extents.load(inode));
  DataUse data(inode);
  std::lock_guard lock(data->lock);
  if (rt::cancelled()) return Reason::kInterrupted;
  if (append) offset = inode->size;
  if (offset >= kMaxFileBytes || bytes.size() > kMaxFileBytes - offset) return Reason::kFileTooBig;
  ETCFS_CHECK(room_far_out(inode, offset + bytes.size()));
  WritePlan plan(ledger, *inode);
  plan.at = offset;
  plan.end = offset + bytes.size();
  plan.first = plan.at >> kBlockShift;
  plan.last = blocks_of(plan.end);

  ETCFS_CHECK(prepare_write(inode, plan));

  take_gap(*inode, plan);
  if (!buffer || !take_buffer(*inode, plan, *buffer)) take_bytes(*inode, plan, bytes);
  inode->size = std::max(inode->size, plan.end);
  this->buffer.touch(inode);
  if (data->dirty_blocks * kBlockBytes >= kStreamBytes) scheduler.expedite(inode);
  return offset;
}

// The last chunk of x/ must stay small. Each dirty block may become a piece of its own; how many
// there are is known when they have been written back. The caller holds the file's lock.
Result<void> FileIo::Impl::room_far_out(const InodeRef& inode, std::uint64_t end) {
  if (blocks_of(end) <= kFarBlock || far_extents(*inode) < kMaxFarExtents) return {};
  ETCFS_CHECK(writeback.write_once(inode));
  if (far_extents(*inode) >= kMaxFarExtents) return Reason::kFileTooBig;
  return {};
}

// Of the file's last chunk, dirty blocks included.
std::size_t FileIo::Impl::far_extents(const InodeState& inode) const {
  const Extents& extents = published(inode);
  const auto far = std::partition_point(extents.begin(), extents.end(), [](const meta::Extent& e) {
    return e.file_block < kFarBlock;
  });
  auto count = static_cast<std::size_t>(extents.end() - far);
  const auto add = [&](const SegmentMap& map) {
    for (auto it = map.lower_bound(kFarBlock); it != map.end(); ++it) count += it->second.blocks;
  };
  add(inode.data->dirty);
  for (const auto& set : inode.data->sets) add(set->segments);
  return count;
}

// On return everything is at hand that take_gap() and take_bytes() need. Blocks; the caller holds
// the file's lock, so what is dirty can only become less meanwhile (by write-back).
Result<void> FileIo::Impl::prepare_write(const InodeRef& inode, WritePlan& plan) {
  while (true) {
    plan.gap_block = gap_block(*inode, plan.end);
    if (plan.gap_block && *plan.gap_block >= plan.first && *plan.gap_block < plan.last)
      plan.gap_block.reset();  // written anyway
    if (const auto block = missing_edge(*inode, plan)) {
      Edge edge{*block, block::Buffer::allocate(kBlockBytes)};
      ETCFS_CHECK(reader.read_blocks(*inode, *block, *block + 1, edge.content.data()));
      plan.edges.push_back(std::move(edge));
      continue;
    }
    const SpaceDemand demand = demand_of(*inode, plan);
    if (demand.blocks <= plan.held.blocks()) return {};
    if (d.metadata_full && d.metadata_full() &&
        ExtentStore::needs_new_key(*inode, plan.first, plan.last)) {
      // Preallocated blocks stay writable, whichever node owns their arena by now.
      const bool preallocated =
          published_at(*inode, plan.last - 1, plan.last).kind == MapRun::Kind::kUnwritten;
      if (demand.growth > 0 || !preallocated) return Reason::kMetadataFull;
    }
    ETCFS_CHECK(reserve_for(inode, plan, demand));
  }
}

// A block that will be written in part and whose old bytes are only on the device.
std::optional<std::uint64_t> FileIo::Impl::missing_edge(InodeState& inode, const WritePlan& plan) {
  const auto missing = [&](std::uint64_t block) {
    if (block << kBlockShift >= inode.size || plan.has_edge(block)) return false;
    const FileData& data = *inode.data;
    if (data.memory_at(block, block + 1).data) return false;
    if (data.copy_of(block)) return false;
    return published_at(inode, block, block + 1).kind == MapRun::Kind::kData;
  };
  const std::uint64_t last = plan.last - 1;
  const bool head = plan.at & (kBlockBytes - 1);
  const bool tail = (plan.end & (kBlockBytes - 1)) && plan.end < inode.size;
  if ((head || (tail && last == plan.first)) && missing(plan.first)) return plan.first;
  if (tail && last != plan.first && missing(last)) return last;
  if (plan.gap_block && missing(*plan.gap_block)) return *plan.gap_block;
  return std::nullopt;
}

// Growing to new_size: the block with the present end, if it holds bytes that are not known to be
// followed by zeros.
std::optional<std::uint64_t> FileIo::Impl::gap_block(const InodeState& inode,
                                                     std::uint64_t new_size) const {
  if (new_size <= inode.size || (inode.size & (kBlockBytes - 1)) == 0) return std::nullopt;
  const std::uint64_t block = inode.size >> kBlockShift;
  FileData& data = *inode.data;
  if (find_segment(data.dirty, block)) return std::nullopt;
  if (data.memory_at(block, block + 1).data) return block;
  if (published_at(inode, block, block + 1).kind == MapRun::Kind::kData) return block;
  return std::nullopt;
}

std::uint64_t FileIo::Impl::to_reserve(const InodeState& inode, std::uint64_t first,
                                       std::uint64_t end) const {
  std::uint64_t n = 0;
  for (std::uint64_t b = first; b < end;) {
    if (const Segment* s = find_segment(inode.data->dirty, b)) {
      b = s->end();
      continue;
    }
    const MapRun run = policy.target(inode, b, next_segment(inode.data->dirty, b, end));
    if (run.kind == MapRun::Kind::kHole) n += run.blocks;
    b += run.blocks;
  }
  return n;
}

// Whole blocks of which none is dirty yet, and as many as make the buffer worth keeping: they
// become a segment as they are. False: they must be copied.
bool FileIo::Impl::take_buffer(InodeState& inode, WritePlan& plan, block::Buffer& buffer) {
  FileData& data = *inode.data;
  const std::uint64_t blocks = plan.last - plan.first;
  const std::size_t behind = plan.end & (kBlockBytes - 1);
  if ((plan.at & (kBlockBytes - 1)) || (behind && plan.end < inode.size)) return false;
  if (blocks > kSegmentBlocks || 2 * blocks < buffer.size() >> kBlockShift) return false;
  if (find_segment(data.dirty, plan.first) ||
      next_segment(data.dirty, plan.first, plan.last) < plan.last)
    return false;
  const MapRun run = policy.target(inode, plan.first, plan.last);
  if (run.blocks < blocks) return false;
  if (behind) std::memset(buffer.data() + (plan.end - plan.at), 0, kBlockBytes - behind);
  this->buffer.add_buffer(inode, plan.first, blocks, std::move(buffer),
                          run.kind == MapRun::Kind::kHole ? &plan.held : nullptr);
  data.forget_copies(plan.first, plan.last);
  return true;
}

// The block as it was before this write, zeros behind the end of the file.
void FileIo::Impl::fill_old(InodeState& inode, const WritePlan& plan, std::uint64_t block,
                            std::byte* into) {
  FileData& data = *inode.data;
  const std::uint64_t at = block << kBlockShift;
  const std::byte* old = nullptr;
  if (at < inode.size) {
    old = data.memory_at(block, block + 1, false).data;
    if (!old)
      for (const Edge& e : plan.edges)
        if (e.block == block) old = e.content.data();
    if (!old) old = data.copy_of(block);
  }
  std::size_t keep = 0;
  if (old) {
    keep = static_cast<std::size_t>(std::min<std::uint64_t>(kBlockBytes, inode.size - at));
    std::memcpy(into, old, keep);
  }
  std::memset(into + keep, 0, kBlockBytes - keep);
}

void FileIo::Impl::take_bytes(InodeState& inode, WritePlan& plan,
                              std::span<const std::byte> bytes) {
  FileData& data = *inode.data;
  const bool head = plan.at & (kBlockBytes - 1), tail = plan.end & (kBlockBytes - 1);
  for (std::uint64_t b = plan.first; b < plan.last;) {
    Segment* segment = find_segment(data.dirty, b);
    std::uint64_t end;
    if (segment) {
      end = std::min(segment->end(), plan.last);
    } else {
      const MapRun run = policy.target(inode, b, next_segment(data.dirty, b, plan.last));
      segment = &buffer.add_blocks(inode, b, run.blocks,
                                   run.kind == MapRun::Kind::kHole ? &plan.held : nullptr);
      end = std::min(segment->end(), b + run.blocks);
      if (b == plan.first && head) fill_old(inode, plan, b, segment->at(b));
      if (end == plan.last && tail && !(b == plan.first && head && end == b + 1))
        fill_old(inode, plan, end - 1, segment->at(end - 1));
    }
    const std::uint64_t from = std::max(plan.at, b << kBlockShift);
    const std::uint64_t to = std::min(plan.end, end << kBlockShift);
    std::memcpy(segment->at(b) + (from - (b << kBlockShift)), bytes.data() + (from - plan.at),
                to - from);
    b = end;
  }
  data.forget_copies(plan.first, plan.last);
}

void FileIo::Impl::take_gap(InodeState& inode, WritePlan& plan) {
  if (!plan.gap_block) return;
  const std::uint64_t block = *plan.gap_block;
  FileData& data = *inode.data;
  const MapRun run = policy.target(inode, block, block + 1);
  Segment& segment =
      buffer.add_blocks(inode, block, 1, run.kind == MapRun::Kind::kHole ? &plan.held : nullptr);
  fill_old(inode, plan, block, segment.at(block));
  data.forget_copies(block, block + 1);
}

}  // namespace etcfs::fs
