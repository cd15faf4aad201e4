#include "meta/schema/free_map.h"

#include <endian.h>

#include <bit>
#include <cstring>
#include <utility>

#include "etcfs.pb.h"
#include "meta/schema/bitmap.h"
#include "meta/schema/features.h"

namespace etcfs::meta {

std::optional<std::string> encode_full_chunks(const FullChunks& list) {
  if (list.none()) return std::nullopt;
  pb::ArenaMap message;
  std::string& bits = *message.mutable_bits();
  for (std::size_t c = 0, left = list.count(); left > 0; ++c) {
    if (!list[c]) continue;
    bits.resize(c / 8 + 1);
    bits.back() = static_cast<char>(bits.back() | 1 << c % 8);
    --left;
  }
  return message.SerializeAsString();
}

Result<FullChunks> decode_full_chunks(std::string_view value) {
  pb::ArenaMap message;
  FullChunks list;
  if (!message.ParseFromString(std::string(value))) return Reason::kCorrupt;
  const std::string& bits = message.bits();
  if (bits.empty() || bits.back() == '\0' || 8 * bits.size() > list.size()) return Reason::kCorrupt;
  for (std::size_t c = 0; c < 8 * bits.size(); ++c)
    list[c] = (static_cast<unsigned char>(bits[c / 8]) >> c % 8 & 1) != 0;
  return list;
}

const std::string& full_chunk_bits() {
  static const std::string bits(kArenaChunkBlocks / 8, '\xff');
  return bits;
}

std::string encode_chunk(std::string_view bits, std::uint64_t features) {
  constexpr int kMaxEdges = 256;  // more would save too little for the time that each step takes
  if ((features & kFeatureMapRuns) == 0) return encode_amap(bits);
  ETCFS_ASSERT(bits.size() == kArenaChunkBlocks / 8);
  pb::ArenaMap message;
  std::size_t previous = 0;
  const auto add_edge = [&](std::size_t block) {
    message.add_runs(static_cast<std::uint32_t>(block - std::exchange(previous, block)));
  };
  std::uint64_t last_bit = 0;
  for (std::size_t at = 0; at < bits.size(); at += 8) {
    std::uint64_t word = 0;
    std::memcpy(&word, &bits[at], sizeof word);
    word = le64toh(word);
    for (std::uint64_t edges = word ^ (word << 1 | last_bit); edges != 0; edges &= edges - 1) {
      if (message.runs_size() == kMaxEdges) return encode_amap(bits);
      add_edge(8 * at + static_cast<std::size_t>(std::countr_zero(edges)));
    }
    last_bit = word >> 63;
  }
  if (last_bit != 0) add_edge(kArenaChunkBlocks);
  return message.runs().empty() ? encode_amap(bits) : message.SerializeAsString();
}

bool has_runs(std::string_view value) {
  pb::ArenaMap message;
  return message.ParseFromString(std::string(value)) && !message.runs().empty();
}

Result<std::string> decode_amap(std::string_view bytes) {
  pb::ArenaMap message;
  if (!message.ParseFromString(std::string(bytes))) return Reason::kCorrupt;
  if (message.bits().size() != (message.runs().empty() ? kArenaChunkBlocks / 8 : 0) ||
      message.runs_size() % 2 != 0)
    return Reason::kCorrupt;
  std::string bits = std::move(*message.mutable_bits());
  bits.resize(kArenaChunkBlocks / 8);
  DeviceRange run;
  for (int i = 0; i < message.runs_size(); i += 2) {
    run = {run.end() + message.runs(i), message.runs(i + 1)};
    if (run.blocks == 0 || run.end() > kArenaChunkBlocks) return Reason::kCorrupt;
    set_bits(bits, run);
  }
  return bits;
}

Result<void> append_mapped(std::uint32_t chunk, std::string_view value,
                           std::uint64_t first_block_of_arena, std::vector<DeviceRange>& runs) {
  if (chunk != kFullChunkList) {
    ETCFS_TRY(const std::string bits, decode_amap(value));
    append_runs(bits, first_block_of_arena + chunk * kArenaChunkBlocks, runs);
    return {};
  }
  ETCFS_TRY(const FullChunks list, decode_full_chunks(value));
  for (std::size_t c = 0; c < list.size(); ++c)
    if (list[c]) runs.push_back({first_block_of_arena + c * kArenaChunkBlocks, kArenaChunkBlocks});
  return {};
}

}  // namespace etcfs::meta
