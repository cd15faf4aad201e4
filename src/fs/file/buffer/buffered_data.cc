#include "fs/file/buffer/buffered_data.h"

#include <algorithm>

namespace etcfs::fs {

bool only_moves(const SegmentMap& map) {
  return !map.empty() &&
         std::ranges::all_of(map, [](const auto& item) { return item.second.relocated; });
}

const Segment* find_segment(const SegmentMap& map, std::uint64_t block) {
  auto it = map.upper_bound(block);
  if (it == map.begin()) return nullptr;
  const Segment& s = std::prev(it)->second;
  return block < s.end() ? &s : nullptr;
}

std::uint64_t BufferedData::next_set_end(WriteSetLimit limit) const {
  if (dirty_blocks_ * kBlockBytes <= limit.bytes && dirty_.size() <= limit.segments)
    return UINT64_MAX;
  WriteSetLimit taken{0, 0};
  const Segment* last = nullptr;
  for (const auto& [first, next] : dirty_) {
    // The segments of one allocation cluster stay together, so that they get one extent.
    const bool same_cluster = last && last->end() == first && first % kSegmentBlocks != 0 &&
                              (last->padding.any() || next.padding.any());
    if (last && !same_cluster && (taken.bytes >= limit.bytes || taken.segments >= limit.segments))
      return first;
    taken = {taken.bytes + next.blocks * kBlockBytes, taken.segments + 1};
    last = &next;
  }
  return UINT64_MAX;
}

std::uint64_t BufferedData::next_dirty(std::uint64_t block, std::uint64_t end) const {
  auto it = dirty_.upper_bound(block);
  return it == dirty_.end() ? end : std::min(end, it->first);
}

BufferedData::MemoryRun BufferedData::memory_at(std::uint64_t block, std::uint64_t end,
                                                bool with_dirty) const {
  std::uint64_t bound = end;
  // Looks into one layer; what it does not have bounds the run of the layers below.
  const auto look = [&](const SegmentMap& map) -> const std::byte* {
    if (map.empty()) return nullptr;
    auto it = map.upper_bound(block);
    if (it != map.begin()) {
      const Segment& s = std::prev(it)->second;
      if (block < s.end()) {
        bound = std::min(bound, s.end());
        return s.at(block);
      }
    }
    if (it != map.end()) bound = std::min(bound, it->first);
    return nullptr;
  };
  const std::byte* data = with_dirty ? look(dirty_) : nullptr;
  for (auto it = sets_.rbegin(); !data && it != sets_.rend(); ++it) data = look(it->segments);
  return {data, bound - block};
}

bool BufferedData::moving(std::uint64_t block, std::uint64_t& end) const {
  bool moves = false;
  for (const WriteSet& set : sets_) {
    auto it = set.segments.upper_bound(block);
    if (it != set.segments.end()) end = std::min(end, it->first);
    if (it == set.segments.begin()) continue;
    const Segment& s = std::prev(it)->second;
    if (block >= s.end()) continue;
    end = std::min(end, s.end());
    moves = moves || s.moves;
  }
  return moves;
}

bool BufferedData::dirty_while_moving() const {
  for (const WriteSet& set : sets_)
    for (const auto& [first, segment] : set.segments) {
      if (!segment.moves) continue;
      const auto after = dirty_.lower_bound(segment.end());
      if (after != dirty_.begin() && std::prev(after)->second.end() > first && segment.blocks > 0)
        return true;
    }
  return false;
}

std::span<std::byte> BufferedData::writable(std::uint64_t block, std::uint64_t end) {
  Segment* segment = find_segment(dirty_, block);
  if (!segment) return {};
  if (segment->padding.any())
    for (std::uint64_t b = block; b < std::min(end, segment->end()); ++b)
      segment->padding.reset(b - segment->first);
  return {segment->at(block), (segment->end() - block) << kBlockShift};
}

}  // namespace etcfs::fs
