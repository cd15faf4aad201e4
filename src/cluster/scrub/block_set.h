// Sets of device blocks, divided into the chunks of the free map. Chunks are numbered through the
// whole device.
#pragma once

#include <algorithm>
#include <bitset>
#include <map>
#include <vector>

#include "meta/schema/records.h"

namespace etcfs::cluster::scrub {

inline constexpr std::uint64_t kChunkBlocks = meta::kArenaChunkBlocks;
using Bits = std::bitset<kChunkBlocks>;
using ChunkBits = std::map<std::uint64_t, Bits>;

// The part of `range` that lies in the chunk.
inline Bits bits_in(std::uint64_t chunk, meta::DeviceRange range) {
  const std::uint64_t first = std::max(range.block, chunk * kChunkBlocks);
  const std::uint64_t end = std::min(range.end(), (chunk + 1) * kChunkBlocks);
  if (first >= end) return {};
  return Bits().set() >> (kChunkBlocks - (end - first)) << first % kChunkBlocks;
}

// Decodes the value of an amap/ key.
inline Result<Bits> decode_bits(std::string_view value) {
  ETCFS_TRY(const std::string bytes, meta::decode_amap(value));
  Bits bits;
  for (std::size_t at = bytes.size(); at > 0;) {
    std::uint64_t word = 0;
    for (int i = 0; i < 8; ++i) word = word << 8 | static_cast<unsigned char>(bytes[--at]);
    bits <<= 64;
    bits |= Bits(word);
  }
  return bits;
}

inline std::vector<meta::DeviceRange> ranges_of(std::uint64_t chunk, const Bits& bits) {
  std::vector<meta::DeviceRange> ranges;
  for (std::size_t i = 0; i < kChunkBlocks; ++i) {
    if (!bits[i]) continue;
    if (i == 0 || !bits[i - 1]) ranges.push_back({chunk * kChunkBlocks + i, 0});
    ++ranges.back().blocks;
  }
  return ranges;
}

// A full chunk takes one bit and an empty one nothing.
class BlockSet {
 public:
  // Blocks that are in the set already are added to `twice`.
  void add(meta::DeviceRange range, BlockSet* twice = nullptr) {
    for (auto chunk = range.block / kChunkBlocks; chunk * kChunkBlocks < range.end(); ++chunk) {
      const Bits added = bits_in(chunk, range);
      const Bits before = get(chunk);
      if (twice != nullptr && (before & added).any())
        twice->set(chunk, twice->get(chunk) | (before & added));
      set(chunk, before | added);
    }
  }

  bool contains(meta::DeviceRange range) const {
    for (auto chunk = range.block / kChunkBlocks; chunk * kChunkBlocks < range.end(); ++chunk)
      if ((bits_in(chunk, range) & ~get(chunk)).any()) return false;
    return true;
  }

  Bits get(std::uint64_t chunk) const {
    if (const auto found = partial_.find(chunk); found != partial_.end()) return found->second;
    const auto group = full_.find(chunk / kChunkBlocks);
    return group != full_.end() && group->second[chunk % kChunkBlocks] ? Bits().set() : Bits();
  }

 private:
  void set(std::uint64_t chunk, const Bits& bits) {
    if (bits.all()) {
      partial_.erase(chunk);
      full_[chunk / kChunkBlocks].set(chunk % kChunkBlocks);
    } else {
      partial_[chunk] = bits;
    }
  }

  ChunkBits partial_, full_;
};

}  // namespace etcfs::cluster::scrub
