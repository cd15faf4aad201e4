#include "fs/file/writeback/checksummer.h"

#include <algorithm>

#include "base/log.h"
#include "meta/schema/features.h"

namespace etcfs::fs {
namespace {

using meta::kSumSlots;

// Moving more extents than this to a new sum block would rewrite too many records.
constexpr std::size_t kMaxAdoptedExtents = 64;
constexpr std::uint64_t kSumsPerYield = 512;

std::uint64_t window_of(std::uint64_t block) { return block - block % kSumSlots; }

// How many blocks directly before this one, within its window, have their sums in the record.
std::uint64_t trailing_sums(ExtentView extents, std::uint64_t block) {
  std::uint64_t first = block;
  while (first > window_of(block)) {
    const meta::Extent* before = extents.at(first - 1, first).extent;
    if (!before || before->sums.values().empty()) break;
    first = std::max(before->file_block, window_of(block));
  }
  return block - first;
}

// [first, end) is a run of new data within one window.
bool wants_sum_block(const InodeState& inode, std::uint64_t first, std::uint64_t end) {
  const ExtentView extents = published(inode);
  const std::uint64_t window = window_of(first), window_end = window + kSumSlots;
  const std::uint64_t cut = void_block(inode);
  if (extents.in(window, std::min(first, cut), kMaxAdoptedExtents + 1).size() +
          extents.in(end, std::min(window_end, cut), kMaxAdoptedExtents + 1).size() >
      kMaxAdoptedExtents)
    return false;
  if (end - first > meta::kRecordSums) return true;
  if (first == window || placed_at(inode, first - 1, first).kind != MapRun::Kind::kData)
    return false;
  const bool completes_window = end == window_end && inode.size() >> kBlockShift >= end;
  return completes_window ||
         trailing_sums(extents, first) + (end - first) > Checksummer::kWorthASumBlock;
}

std::set<std::uint64_t> choose_windows(const InodeState& inode, const WriteSet& set) {
  std::set<std::uint64_t> windows;
  std::uint64_t window = 0, saved = 0;
  for (auto next = set.segments.begin(); next != set.segments.end();) {
    std::uint64_t first = next->first, end = first;
    for (; next != set.segments.end() && next->first == end; ++next) end = next->second.end();
    for (; first < end; first = window + kSumSlots) {
      if (std::exchange(window, window_of(first)) != window_of(first)) saved = 0;
      const std::uint64_t run_end = std::min(end, window + kSumSlots);
      saved += Checksummer::saving(run_end - first);
      if (saved > Checksummer::kWorthASumBlock || wants_sum_block(inode, first, run_end))
        windows.insert(window);
    }
  }
  return windows;
}

// `sums` belong to the blocks from `first` on.
void copy_sums(std::span<const std::uint32_t> sums, std::uint64_t first, std::uint64_t window,
               block::SumTable& table) {
  const std::uint64_t end = std::min(first + sums.size(), window + kSumSlots);
  for (std::uint64_t b = std::max(first, window); b < end; ++b) table[b - window] = sums[b - first];
}

void append_with_sums(const WriteSet& set, const MapChange& change, std::vector<MapChange>& out) {
  const Segment& segment = *find_segment(set.segments, change.file_block);
  for (std::uint64_t b = change.file_block; b < change.end(); b = out.back().end()) {
    MapChange part{b, std::min(change.end(), window_of(b) + kSumSlots) - b,
                   change.device_block + (b - change.file_block)};
    const auto sums = set.sum_blocks.find(window_of(b));
    if (sums != set.sum_blocks.end() && !sums->second.failed) {
      part.sums = {segment.sum_kind, sums->second.place, b % kSumSlots};
    } else {
      part.blocks = std::min(part.blocks, meta::kRecordSums);
      part.sums = {segment.sum_kind,
                   std::span(segment.sums).subspan(b - segment.first, part.blocks)};
    }
    out.push_back(std::move(part));
  }
}

}  // namespace

bool Checksummer::applies_to(const InodeState& inode) const {
  return (space_.features() & meta::kFeatureChecksums) != 0 &&
         policy_.mode_of(inode).mode != meta::Overwrite::kInPlace;
}

meta::SumKind Checksummer::kind() const {
  return (space_.features() & meta::kFeatureXxh3) != 0 ? meta::SumKind::kXxh3
                                                       : meta::SumKind::kCrc32c;
}

// A truncate may shorten a segment, but it leaves the buffer and the pieces.
void Checksummer::compute_sums(Segment& segment) const {
  segment.sum_kind = kind();
  segment.sums.resize(segment.pieces.back().end());
  for (std::size_t i = 0; i < segment.sums.size(); ++i)
    segment.sums[i] = block::block_sum(segment.sum_kind, segment.at(segment.first + i));
}

void Checksummer::prepare(const InodeState& inode, WriteSet& set,
                          std::vector<BlockIo::Write>& writes, std::uint64_t& unyielded) {
  if (!applies_to(inode)) return;
  for (auto& [first, segment] : set.segments) {
    if (unyielded >= kSumsPerYield) {
      unyielded = 0;
      rt::yield_to_all();
    }
    compute_sums(segment);
    unyielded += segment.sums.size();
  }
  if (add_sum_blocks(inode, set, writes) || !set.sum_blocks.empty() || !host_.metadata_is_full())
    return;
  // Writes to preallocated space are never refused, and their sums must not stop etcd.
  for (auto& [first, segment] : set.segments) segment.sums.clear();
  if (rt::now() < next_warning_) return;
  next_warning_ = rt::now() + 60s;
  ETCFS_LOG_WARN(
      "writing data without checksums, because the device and etcd are both full; "
      "free space, and run etcfsctl checksum add",
      log::field("ino", inode.ino.v));
}

bool Checksummer::add_sum_blocks(const InodeState& inode, WriteSet& set,
                                 std::vector<BlockIo::Write>& writes) {
  if (set.withdrawn) return true;  // the extents may have gone with the lock
  const std::set<std::uint64_t> windows = choose_windows(inode, set);
  if (windows.empty()) return true;
  load_old_sums(inode, set, windows);
  if (set.withdrawn) return true;
  for (const std::uint64_t window : windows) {
    const Segment& last = std::prev(set.segments.lower_bound(window + kSumSlots))->second;
    const std::uint64_t place = space_.allocate_sum_block(
        rt::now() < avoid_arena_ends_until_ ? 0 : last.pieces.back().device_block);
    if (place == 0) return false;
    NewSumBlock& sums = set.sum_blocks[window];
    fill_table(inode, set, window, sums.table);
    sums.bytes = block::Buffer::scratch(kBlockBytes);
    sums.place = {place, block::encode_sum_table(sums.table, sums.bytes.data())};
    writes.push_back({place, sums.bytes.span().first(kBlockBytes), false, &sums.failed});
  }
  return true;
}

// An extent whose sums cannot be read keeps its old sum block.
void Checksummer::load_old_sums(const InodeState& inode, const WriteSet& set,
                                const std::set<std::uint64_t>& windows) {
  const auto is_replaced = [&set](const meta::Extent& e) {
    std::uint64_t b = e.file_block;
    for (const Segment* segment; b < e.file_end() && (segment = find_segment(set.segments, b));)
      b = segment->end();
    return b >= e.file_end();
  };
  std::set<meta::SumBlock> missing;
  for (const std::uint64_t window : windows)
    for (const meta::Extent& e :
         published(inode).in(window, std::min(window + kSumSlots, void_block(inode))))
      if (e.owns_sum_block() && !is_replaced(e) && io_.reader().known_sums(e).empty())
        missing.insert(e.sums.block());
  io_.load_sums({missing.begin(), missing.end()});
}

// The slots outside the set are only a prediction, which adopt_extents() checks.
void Checksummer::fill_table(const InodeState& inode, const WriteSet& set, std::uint64_t window,
                             block::SumTable& table) const {
  for (const meta::Extent& e : published(inode).in(window, window + kSumSlots))
    copy_sums(io_.reader().known_sums(e), e.file_block, window, table);
  const auto overlay = [&](const WriteSet& from) {
    auto next = from.segments.upper_bound(window);
    if (next != from.segments.begin()) --next;
    for (; next != from.segments.end() && next->first < window + kSumSlots; ++next)
      copy_sums(next->second.sums, next->first, window, table);
  };
  for (const WriteSet& earlier : inode.data->buffered.sets())
    if (&earlier != &set) overlay(earlier);
  overlay(set);
}

std::vector<MapChange> Checksummer::finish(const InodeState& inode, const WriteSet& set,
                                           std::vector<MapChange> changes) {
  if (set.segments.empty() || set.segments.begin()->second.sums.empty()) return changes;
  std::vector<MapChange> result, adopted;
  for (const MapChange& change : changes) append_with_sums(set, change, result);
  for (const auto& [window, sums] : set.sum_blocks) {
    const std::uint64_t end = window + kSumSlots;
    auto next = std::ranges::lower_bound(result, window, {}, &MapChange::file_block);
    if (sums.failed || next == result.end() || next->file_block >= end) {
      if (sums.failed) avoid_arena_ends_until_ = rt::now() + 60s;
      const block::DeviceRange unused{sums.place.device_block, 1};
      space_.abandon({&unused, 1});
      continue;
    }
    const std::size_t before = adopted.size();
    std::uint64_t gap = window;
    for (; next != result.end() && next->file_block < end; gap = next++->end())
      adopt_extents(inode, gap, next->file_block, sums, adopted);
    adopt_extents(inode, gap, end, sums, adopted);
    if (adopted.size() - before > kMaxAdoptedExtents) adopted.resize(before);
    io_.reader().sum_cache().insert(sums.place, sums.table);
  }
  const auto middle = result.insert(result.end(), adopted.begin(), adopted.end());
  std::ranges::inplace_merge(result, middle, {}, &MapChange::file_block);
  return result;
}

// An extent moves to the new sum block only if that has the same sums. So it does not matter what
// other rounds, failures and truncates have done since the table was filled.
void Checksummer::adopt_extents(const InodeState& inode, std::uint64_t first, std::uint64_t end,
                                const NewSumBlock& sums, std::vector<MapChange>& changes) const {
  for (std::uint64_t b = first; b < end;) {
    const MapRun run = published_at(inode, b, end);
    if (run.kind == MapRun::Kind::kData && !run.borrowed &&
        std::ranges::equal(io_.reader().known_sums(run.extent->slice(b, run.blocks)),
                           std::span(sums.table).subspan(b % kSumSlots, run.blocks)))
      changes.push_back({.file_block = b,
                         .blocks = run.blocks,
                         .device_block = run.device_block,
                         .sums = {run.extent->sums.kind(), sums.place, b % kSumSlots}});
    b += run.blocks;
  }
}

}  // namespace etcfs::fs
