#include "meta/schema/free_map.h"

#include "etcfs.pb.h"
#include "meta/schema/bitmap.h"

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
