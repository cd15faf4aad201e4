#include "fs/file/extent_map.h"

#include <algorithm>

#include "base/assert.h"
#include "base/units.h"
#include "meta/schema/usage.h"

namespace etcfs::fs {
namespace {

void advance_front(meta::Extent& e, std::uint64_t blocks) {
  e = e.slice(e.file_block + blocks, e.blocks - blocks);
}

// Appends to a vector, and merges a change with its direct neighbours where they are contiguous.
// Other contiguous extents stay apart, because they may lie in records that are not rewritten.
class Appender {
 public:
  explicit Appender(Extents& out) : out_(out) {}
  void push(meta::Extent e, bool touched) {
    if (!out_.empty() && (touched || last_touched_)) {
      meta::Extent& last = out_.back();
      if (last.file_end() == e.file_block && last.device_block + last.blocks == e.device_block &&
          last.flags == e.flags && last.sums.append(last.blocks, e.sums)) {
        last.blocks += e.blocks;
        last_touched_ = touched;
        return;
      }
    }
    out_.push_back(std::move(e));
    last_touched_ = touched;
  }

 private:
  Extents& out_;
  bool last_touched_ = false;
};

}  // namespace

Extents::const_iterator find_extent(const Extents& extents, std::uint64_t block) {
  return std::upper_bound(extents.begin(), extents.end(), block,
                          [](std::uint64_t b, const meta::Extent& e) { return b < e.file_end(); });
}

std::span<const meta::Extent> extents_in(const Extents& extents, std::uint64_t first,
                                         std::uint64_t end) {
  const auto from = find_extent(extents, first);
  return {from, std::partition_point(from, extents.end(),
                                     [end](const meta::Extent& e) { return e.file_block < end; })};
}

MapRun map_at(const Extents& extents, std::uint64_t block, std::uint64_t end) {
  ETCFS_ASSERT(block < end);
  auto it = find_extent(extents, block);
  if (it == extents.end()) return {MapRun::Kind::kHole, end - block, 0};
  if (it->file_block > block)
    return {MapRun::Kind::kHole, std::min(end, it->file_block) - block, 0};
  return {it->unwritten() ? MapRun::Kind::kUnwritten : MapRun::Kind::kData,
          std::min(end, it->file_end()) - block, it->device_block + (block - it->file_block),
          it->borrowed(), &*it};
}

Result<std::uint64_t> seek_in(std::uint64_t size, std::uint64_t offset, SeekWhat what,
                              const std::function<MapRun(std::uint64_t, std::uint64_t)>& run_at) {
  if (offset >= size) return Reason::kNoSuchOffset;
  const std::uint64_t end = blocks_of(size);
  for (std::uint64_t b = offset >> kBlockShift; b < end;) {
    const MapRun run = run_at(b, end);
    if ((run.kind == MapRun::Kind::kData) == (what == SeekWhat::kData))
      return std::max(offset, b << kBlockShift);
    b += run.blocks;
  }
  if (what == SeekWhat::kData) return Reason::kNoSuchOffset;
  return size;
}

std::int64_t apply_changes(Extents& extents, std::span<const MapChange> changes) {
  if (changes.empty()) return 0;
  // With the neighbours, which may be merged.
  const std::uint64_t begin = changes.front().file_block, end = changes.back().end();
  const auto first =
      extents.begin() + (find_extent(extents, begin > 0 ? begin - 1 : 0) - extents.cbegin());
  const auto last = std::partition_point(
      first, extents.end(), [&](const meta::Extent& e) { return e.file_block <= end; });
  Extents out;
  out.reserve(static_cast<std::size_t>(last - first) + 2 * changes.size());
  Appender append(out);
  std::size_t next = 0;
  std::uint64_t covered = 0;  // up to here the last change rules
  const auto emit = [&](const MapChange& c) {
    ETCFS_ASSERT(c.file_block >= covered && c.blocks > 0);
    const std::uint32_t flags = c.unwritten ? meta::Extent::kUnwritten : 0;
    if (!c.hole) append.push({c.file_block, c.device_block, c.blocks, flags, c.sums}, true);
    covered = c.end();
  };
  std::int64_t growth = 0;
  for (meta::Extent& e : std::span(first, last)) {
    growth -= meta::extent_metadata(e);
    while (e.blocks > 0) {
      while (next < changes.size() && changes[next].file_block <= e.file_block)
        emit(changes[next++]);
      if (covered > e.file_block) {
        advance_front(e, std::min(e.blocks, covered - e.file_block));
        continue;
      }
      if (next < changes.size() && changes[next].file_block < e.file_end()) {
        const std::uint64_t head = changes[next].file_block - e.file_block;
        append.push(e.slice(e.file_block, head), false);
        advance_front(e, head);
        continue;
      }
      append.push(std::move(e), false);
      break;
    }
  }
  while (next < changes.size()) emit(changes[next++]);
  for (const meta::Extent& e : out) growth += meta::extent_metadata(e);
  const auto same = std::min(last - first, std::ssize(out));
  const auto rest = std::move(out.begin(), out.begin() + same, first);
  extents.erase(rest, last);
  extents.insert(rest, std::move_iterator(out.begin() + same), std::move_iterator(out.end()));
  return growth;
}

void cut_extents(Extents& extents, std::uint64_t block) {
  while (!extents.empty() && extents.back().file_block >= block) extents.pop_back();
  if (extents.empty() || extents.back().file_end() <= block) return;
  meta::Extent& last = extents.back();
  last = last.slice(last.file_block, block - last.file_block);
}

std::uint64_t written_end(const Extents& extents) {
  const auto last = std::find_if(extents.rbegin(), extents.rend(),
                                 [](const meta::Extent& e) { return !e.unwritten(); });
  return last == extents.rend() ? 0 : last->file_end();
}

bool valid_extents(const Extents& extents) {
  constexpr std::uint64_t kMostBlocks = (kMaxFileBytes >> kBlockShift) + 1;
  std::uint64_t end = 0;
  for (const meta::Extent& e : extents) {
    if (e.blocks == 0 || e.file_block < end || e.file_block > kMostBlocks ||
        e.blocks > kMostBlocks - e.file_block || e.device_block > UINT64_MAX / 2)
      return false;
    end = e.file_end();
  }
  return true;
}

}  // namespace etcfs::fs
