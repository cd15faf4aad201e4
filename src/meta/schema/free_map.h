// The list of an arena's full chunks (feature `full-chunks`). It is the last key under amap/<n>/.
// All blocks of a listed chunk are used, whatever the chunk's own key says, so that key is deleted.
#pragma once

#include <bitset>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "meta/schema/records.h"

namespace etcfs::meta {

inline constexpr std::uint32_t kFullChunkList = UINT32_MAX;  // the chunk number in the list's key
// The most keys that a step needs to change one chunk: its own, the list and the arena's summary.
inline constexpr std::size_t kKeysPerMapChunk = 3;

// A bit per chunk. The largest arena of mkfs has so many; any further chunks keep their keys.
using FullChunks = std::bitset<4096>;

inline bool is_listed(const FullChunks& list, std::uint64_t chunk) {
  return chunk < list.size() && list[chunk];
}

std::optional<std::string> encode_full_chunks(const FullChunks& list);  // nothing: delete the key
Result<FullChunks> decode_full_chunks(std::string_view value);

const std::string& full_chunk_bits();  // as decode_amap() returns them

// Like encode_amap(), but as runs if `features` allows that and they are shorter.
std::string encode_chunk(std::string_view bits, std::uint64_t features);
bool has_runs(std::string_view value);  // of a chunk's key

// Appends the used blocks that any key under amap/<n>/ shows. `chunk` is the number in the key.
Result<void> append_mapped(std::uint32_t chunk, std::string_view value,
                           std::uint64_t first_block_of_arena, std::vector<DeviceRange>& runs);

}  // namespace etcfs::meta
