#include "fs/file/ops/block_adopter.h"

#include <algorithm>

#include "base/metrics.h"

namespace etcfs::fs {

Result<bool> BlockAdopter::adopt(std::span<const meta::Extent> wanted) {
  if (wanted.empty()) return true;
  ETCFS_CHECK(d_.extents.load(inode_, wanted.front().file_block, wanted.back().file_end()));
  const DataUse data(inode_);
  prepare_sums(still_borrowed(wanted));
  Result<bool> complete = commit(wanted);
  for (const auto& [id, window] : windows_)
    if (const block::DeviceRange unused{window.copy, 1}; window.copy != 0)
      d_.space.abandon({&unused, 1});
  return complete;
}

Extents BlockAdopter::still_borrowed(std::span<const meta::Extent> wanted) const {
  Extents runs;
  if (inode_->gone()) return runs;
  for (const meta::Extent& extent : wanted)
    for (std::uint64_t b = extent.file_block; b < extent.file_end();) {
      const MapRun run = published_at(*inode_, b, extent.file_end());
      if (run.borrowed) runs.push_back(run.extent->slice(b, run.blocks));
      b += run.blocks;
    }
  return runs;
}

bool BlockAdopter::owns_sum_block(const WindowId& id) const {
  const auto& [sums, end] = id;
  for (std::uint64_t b = end - std::min(end, meta::kSumSlots); b < end;) {
    const MapRun run = published_at(*inode_, b, end);
    if (run.kind != MapRun::Kind::kHole && run.extent->owns_sum_block() &&
        run.extent->sums.block() == sums && run.extent->sum_end() == end)
      return true;
    b += run.blocks;
  }
  return false;
}

// Only one window of one file can own a sum block, but the files of a replica share theirs. The
// others move a few sums into their records, and otherwise get a copy of the block.
void BlockAdopter::prepare_sums(const Extents& runs) {
  for (const meta::Extent& run : runs)
    if (run.sums.in_block() && d_.space.is_retained({run.device_block, run.blocks}))
      windows_[{run.sums.block(), run.sum_end()}].blocks += run.blocks;
  std::set<std::uint64_t> taken;
  for (auto& [id, window] : windows_) {
    const std::uint64_t block = id.first.device_block;
    if (inode_->gone() || owns_sum_block(id)) continue;
    if (d_.space.is_retained({block, 1}) && taken.insert(block).second) continue;
    if (d_.io.reader().load_sums(id.first) && window.blocks > meta::kRecordSums)
      window.copy = copy_sum_block(id.first);
  }
}

std::uint64_t BlockAdopter::copy_sum_block(meta::SumBlock source) const {
  const block::SumTable* table = d_.io.reader().sum_cache().find(source);
  const block::DeviceRange copy{table ? d_.space.allocate_sum_block(source.device_block) : 0, 1};
  if (copy.block == 0) return 0;
  block::Buffer bytes = block::Buffer::scratch(kBlockBytes);
  block::encode_sum_table(*table, bytes.data());
  bool failed = false;
  const BlockIo::Durability durability =
      d_.io.write({{copy.block, bytes.span().first(kBlockBytes), false, &failed}});
  if (!failed && durability == BlockIo::Durability::kDurable) return copy.block;
  d_.space.abandon({&copy, 1});
  return 0;
}

// Returns false if the run has to stay borrowed.
bool BlockAdopter::assign_sums(const meta::Extent& run, MapChange& change) {
  const WindowId id{run.sums.block(), run.sum_end()};
  Window& window = windows_[id];
  if (window.owned == 0 && owns_sum_block(id)) window.owned = id.first.device_block;
  change.has_sum_block = window.owned != 0;
  if (window.owned == 0) window.owned = std::exchange(window.copy, 0);
  if (window.owned == 0 && d_.space.is_retained(run.sum_range())) {
    d_.space.adopt(run.sum_range());
    window.owned = id.first.device_block;
  }
  if (window.owned != 0) {
    change.sums = {run.sums.kind(), {window.owned, id.first.crc}, run.sums.slot()};
    return true;
  }
  const auto sums = d_.io.reader().known_sums(run);
  if (sums.empty() || std::max(window.blocks, run.blocks) > meta::kRecordSums) return false;
  change.sums = meta::Checksums(run.sums.kind(), sums);
  return true;
}

Result<bool> BlockAdopter::commit(std::span<const meta::Extent> wanted) {
  ETCFS_CHECK(d_.stream.wait_room());
  const WritebackTurns::Exclusion no_writeback(inode_->data->turns);
  const rt::NoBlockScope atomic;
  const Extents runs = still_borrowed(wanted);
  std::vector<MapChange> changes;
  for (const meta::Extent& run : runs) {
    const block::DeviceRange blocks{run.device_block, run.blocks};
    // Only a damaged extent has its sums among its data.
    const bool overlaps = run.sum_range().block - blocks.block < blocks.blocks;
    if (overlaps || !d_.space.is_retained(blocks)) continue;
    MapChange change{.file_block = run.file_block,
                     .blocks = run.blocks,
                     .device_block = run.device_block,
                     .sums = run.sums};
    if (run.sums.in_block() && !assign_sums(run, change)) continue;
    d_.space.adopt(blocks);
    changes.push_back(std::move(change));
    metrics::add(metrics::Counter::kAdoptedBytes, run.blocks << kBlockShift);
  }
  if (!changes.empty()) d_.extents.remap(*inode_, changes);
  return changes.size() == runs.size();
}

}  // namespace etcfs::fs
