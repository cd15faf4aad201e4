#include "volume/pins.h"

namespace etcfs::volume {

std::vector<meta::PutOp> pin_records(const meta::VolumeKeys& keys, std::uint64_t arena_blocks,
                                     SnapshotId id, const block::BlockSet& blocks) {
  const std::uint64_t part_blocks = std::min(arena_blocks, meta::kPinPartBlocks);
  std::vector<meta::PutOp> records;
  std::uint64_t done = 0;  // the end of the last part
  for (const meta::DeviceRange run : blocks.inside(block::BlockSet::kAll)) {
    while (done < run.end()) {
      const std::uint64_t first = std::max(done, run.block - run.block % part_blocks);
      std::vector<meta::DeviceRange> ranges = blocks.inside({first, part_blocks});
      for (meta::DeviceRange& range : ranges) range.block -= first;
      const ArenaNo arena{static_cast<std::uint32_t>(first / arena_blocks)};
      records.push_back(
          {keys.pin(arena, id, first % arena_blocks / part_blocks), meta::encode_pins(ranges)});
      done = first + part_blocks;
    }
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

}  // namespace etcfs::volume
