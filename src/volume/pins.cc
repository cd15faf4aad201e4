#include "volume/pins.h"

#include <algorithm>

#include "rt/pacer.h"

namespace etcfs::volume {
namespace {

Result<std::vector<meta::DeviceRange>> blocks_in_part(std::string_view value) {
  if (value.empty()) return std::vector<meta::DeviceRange>();
  return meta::decode_pins(value, 0);
}

}  // namespace

std::vector<meta::PutOp> pin_records(const meta::VolumeKeys& keys, std::uint64_t arena_blocks,
                                     SnapshotId id, const block::BlockSet& blocks) {
  const std::uint64_t part_blocks = std::min(arena_blocks, meta::kPinPartBlocks);
  std::vector<meta::PutOp> records;
  rt::Pacer pacer;
  for (std::uint64_t first = 0;; first += part_blocks) {
    if (const block::BlockSet::Run run = blocks.run_at(first); !run.inside) {
      if (run.range.end() == block::BlockSet::kAll.end()) break;
      first = run.range.end() - run.range.end() % part_blocks;
    }
    std::vector<meta::DeviceRange> ranges = blocks.inside({first, part_blocks});
    for (meta::DeviceRange& range : ranges) range.block -= first;
    const ArenaNo arena{static_cast<std::uint32_t>(first / arena_blocks)};
    records.push_back(
        {keys.pin(arena, id, first % arena_blocks / part_blocks), meta::encode_pins(ranges)});
    pacer.step(ranges.size());
  }
  return records;
}

Result<std::vector<meta::DeviceRange>> pinned_blocks(const meta::VolumeKey& key,
                                                     std::string_view value,
                                                     std::uint64_t arena_blocks) {
  const std::uint64_t arena = key.arena.v * arena_blocks;
  ETCFS_TRY(auto ranges, meta::decode_pins(value, arena + key.number * meta::kPinPartBlocks));
  if (ranges.back().end() > arena + arena_blocks) return Reason::kCorrupt;
  return ranges;
}

// Each end of a range switches between inside and outside, so two equal ones cancel.
std::vector<meta::DeviceRange> toggled(std::span<const meta::DeviceRange> a,
                                       std::span<const meta::DeviceRange> b) {
  std::vector<std::uint64_t> edges;
  edges.reserve(2 * (a.size() + b.size()));
  for (const auto list : {a, b})
    for (const meta::DeviceRange range : list)
      edges.insert(edges.end(), {range.block, range.end()});
  std::inplace_merge(edges.begin(), edges.begin() + 2 * std::ssize(a), edges.end());
  std::vector<meta::DeviceRange> ranges;
  for (std::size_t i = 0; i < edges.size(); i += 2) {
    const std::uint64_t blocks = edges[i + 1] - edges[i];
    if (!ranges.empty() && ranges.back().end() == edges[i])
      ranges.back().blocks += blocks;
    else if (blocks > 0)
      ranges.push_back({edges[i], blocks});
  }
  return ranges;
}

Result<std::string> toggled_pins(std::string_view a, std::string_view b) {
  ETCFS_TRY(const auto first, blocks_in_part(a));
  ETCFS_TRY(const auto second, blocks_in_part(b));
  const std::vector<meta::DeviceRange> ranges = toggled(first, second);
  return ranges.empty() ? std::string() : meta::encode_pins(ranges);
}

}  // namespace etcfs::volume
