#include "fs/file/ops/sum_adder.h"

#include <algorithm>
#include <mutex>

namespace etcfs::fs {
namespace {

// One call searches up to here, which is the end of a window.
std::uint64_t end_of_search(std::uint64_t first) {
  return first - first % meta::kSumSlots + 64 * meta::kSumSlots;
}

std::uint64_t end_of_window(std::uint64_t block) {
  return block - block % meta::kSumSlots + meta::kSumSlots;
}

// The written parts of [first, end) that `wanted` selects, each as long as a segment at most.
Extents select_runs(const InodeState& inode, std::uint64_t first, std::uint64_t end,
                    const std::function<bool(const meta::Extent&)>& wanted) {
  Extents runs;
  for (std::uint64_t b = first; b < end;) {
    const MapRun run = published_at(inode, b, std::min(end, b + kSegmentBlocks));
    if (run.kind == MapRun::Kind::kData && !run.borrowed && wanted(*run.extent))
      runs.push_back(run.extent->slice(b, run.blocks));
    b += run.blocks;
  }
  return runs;
}

}  // namespace

// With the lock, no write follows the writeback, so the device has the data as it will stay.
Result<void> SumAdder::while_clean(const InodeRef& inode,
                                   const std::function<Result<void>()>& body) {
  const DataUse data(inode);
  const std::lock_guard lock(data->lock);
  while (!inode->gone() && has_uncommitted_data(*inode))
    ETCFS_CHECK(d_.writeback.write_once(inode));
  const WritebackTurns::Exclusion no_writeback(data->turns);
  return inode->gone() ? Reason::kStale : body();
}

Result<AddedSums> SumAdder::add(const InodeRef& inode, std::uint64_t first) {
  AddedSums result;
  if (first >= blocks_of(inode->size())) return result;
  ETCFS_CHECK(d_.extents.load(inode, first, end_of_search(first)));
  ETCFS_CHECK(while_clean(inode, [&]() -> Result<void> {
    const Extents runs = choose_runs(*inode, first, result);
    if (result.added + result.converted > 0 && d_.host.metadata_is_full())
      return Reason::kMetadataFull;
    return add_to(*inode, runs, /*convert=*/true);
  }));
  return result;
}

// A node that has not yet learned of an upgrade must not convert back.
bool SumAdder::is_outdated(const meta::Checksums& sums) const {
  return !sums.empty() && sums.kind() < d_.checksummer.kind();
}

// Finds the next window that needs work, and counts what is skipped up to its end.
Extents SumAdder::choose_runs(const InodeState& inode, std::uint64_t first,
                              AddedSums& result) const {
  const bool redirects = d_.policy.mode_of(inode).always_redirects();
  std::uint64_t window_end = 0, saved = 0;
  const auto found = [&] {
    return result.added + result.converted > 0 || saved > Checksummer::kWorthASumBlock;
  };
  const std::uint64_t end = blocks_of(inode.size());
  std::uint64_t b = first;
  while (b < std::min(end, end_of_search(first)) && !(found() && b >= window_end)) {
    if (b >= window_end) std::tie(window_end, saved) = std::pair(end_of_window(b), 0);
    MapRun run = published_at(inode, b, end);
    if (run.kind == MapRun::Kind::kData) {
      run.blocks = std::min(run.blocks, window_end - b);
      std::uint64_t& count = !redirects     ? result.in_place
                             : run.borrowed ? result.borrowed
                                            : result.added;
      if (run.extent->sums.empty())
        count += run.blocks;
      else if (redirects && is_outdated(run.extent->sums))
        (run.borrowed ? result.borrowed : result.converted) += run.blocks;
      else if (redirects && !run.borrowed && !run.extent->sums.in_block())
        saved += Checksummer::saving(run.blocks);
    }
    b += run.blocks;
  }
  if (const std::uint64_t next = found() ? window_end : b; next < end) result.next = next;
  if (!found()) return {};
  return select_runs(
      inode, std::max(first, window_end - meta::kSumSlots), window_end,
      [this](const meta::Extent& e) { return !e.sums.in_block() || is_outdated(e.sums); });
}

Result<void> SumAdder::relocate(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                                const FileIo::Which& which) {
  const auto wanted = [&which](const meta::Extent& e) {
    return e.owns_sum_block() && which(e.sum_range()).blocks > 0;
  };
  for (std::uint64_t b = first; b < end; b = end_of_window(b)) {
    const auto rest = published(*inode).in(b, end);
    const auto next = std::ranges::find_if(rest, wanted);
    if (next == rest.end()) break;
    b = std::max(b, next->get().file_block);
    ETCFS_CHECK(while_clean(inode, [&] {
      return add_to(*inode, select_runs(*inode, b, end_of_window(b), wanted), /*convert=*/false);
    }));
  }
  return {};
}

// The runs lie in one window.
Result<void> SumAdder::add_to(InodeState& inode, const Extents& runs, bool convert) {
  if (runs.empty()) return {};
  WriteSet set;
  Result<void> done = write_sums(inode, runs, convert, set);
  if (done) done = d_.stream.wait_room();
  if (done && inode.gone()) done = Reason::kStale;
  std::vector<MapChange> changes;
  if (done)
    for (const meta::Extent& run : runs)
      changes.push_back({run.file_block, run.blocks, run.device_block});
  changes = d_.checksummer.finish(inode, set, std::move(changes));
  if (done) d_.extents.remap(inode, changes);
  return done;
}

// Makes a write set whose data is on the device already, and writes only its sum block. Existing
// sums are copied, or verified by the read that converts them, so damaged data stays damaged.
Result<void> SumAdder::write_sums(const InodeState& inode, const Extents& runs, bool convert,
                                  WriteSet& set) {
  const auto guard = d_.io.prevent_reuse();
  std::vector<BlockIo::Read> reads;
  for (const meta::Extent& run : runs) {
    Segment& segment = set.segments[run.file_block];
    segment.first = run.file_block;
    segment.blocks = static_cast<std::uint32_t>(run.blocks);
    segment.pieces.push_back({.blocks = segment.blocks, .device_block = run.device_block});
    if (!convert || !is_outdated(run.sums)) {
      if (run.sums.in_block()) ETCFS_CHECK(d_.io.reader().load_sums(run.sums.block()));
      const auto known = d_.io.reader().known_sums(run);
      segment.sums.assign(known.begin(), known.end());
      segment.sum_kind = run.sums.kind();
      if (!known.empty()) continue;
    }
    segment.buffer = block::Buffer::scratch(run.blocks << kBlockShift);
    reads.push_back({{run}, segment.buffer.span()});
  }
  ETCFS_CHECK(d_.io.read(inode.ino, std::move(reads)));
  for (auto& [first, segment] : set.segments)
    if (segment.buffer) d_.checksummer.compute_sums(segment);
  std::vector<BlockIo::Write> writes;
  // The sums of all old data would not fit into etcd.
  if (!d_.checksummer.add_sum_blocks(inode, set, writes)) return Reason::kNoSpace;
  const BlockIo::Durability durability = d_.io.write(std::move(writes));
  ETCFS_ASSERT(durability == BlockIo::Durability::kDurable);  // it was one request at most
  const auto failed = [](const auto& item) { return item.second.failed; };
  return std::ranges::any_of(set.sum_blocks, failed) ? Reason::kIo : Result<void>();
}

}  // namespace etcfs::fs
