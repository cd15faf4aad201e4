// The parts of FileIo that reserve space for a write and that deal with a full device.
#include <algorithm>
#include <vector>

#include "fs/file/file_io_impl.h"

namespace etcfs::fs {

SpaceDemand FileIo::Impl::demand_of(const InodeState& inode, const WritePlan& plan) const {
  SpaceDemand demand{.blocks = to_reserve(inode, plan.first, plan.last)};
  if (plan.gap_block) demand.blocks += to_reserve(inode, *plan.gap_block, *plan.gap_block + 1);
  for (std::uint64_t b = plan.first; b < plan.last && demand.growth < demand.blocks;) {
    const MapRun run = placed_at(inode, b, plan.last);
    if (run.kind == MapRun::Kind::kHole) demand.growth += run.blocks;
    b += run.blocks;
  }
  return demand;
}

// Replaces the plan's reservation. Writeback changes the demand while this blocks, so the caller
// must compute it again after success.
Result<void> FileIo::Impl::reserve_for(const InodeRef& inode, WritePlan& plan, SpaceDemand demand) {
  const Result<void> reserved = ledger.admit(plan.held, inode, demand);
  if (reserved || reserved.error() != Reason::kNoSpace) return reserved;
  if (demand.growth == 0) {
    // Not even the reserve is left, but the owner of an arena needs no space to write in place.
    auto ranges = policy.writable_by_owner(*inode, plan.first, plan.last);
    if (ranges.empty() && plan.gap_block)
      ranges = policy.writable_by_owner(*inode, *plan.gap_block, *plan.gap_block + 1);
    if (!ranges.empty()) ETCFS_CHECK(d.space.request_arenas(ranges));
  }
  return demand_of(*inode, plan).blocks < demand.blocks ? Result<void>() : reserved;
}

void FileIo::write_allocated(const InodeRef& inode, std::uint64_t offset,
                             std::span<const std::byte> data) {
  if (!impl_->extents.load(inode)) return;
  const DataUse use(inode);
  const std::uint64_t end = offset + data.size();
  for (std::uint64_t at = offset; at < end;) {
    const std::uint64_t block = at >> kBlockShift;
    const MapRun run = placed_at(*inode, block, blocks_of(end));
    const std::uint64_t next = std::min(end, (block + run.blocks) << kBlockShift);
    if (run.kind != MapRun::Kind::kHole &&
        !write(inode, at, data.subspan(at - offset, next - at), false))
      return;
    at = next;
  }
}

}  // namespace etcfs::fs
