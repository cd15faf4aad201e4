// ChunkedBits is a bitmap with a bit per block, accessed in words. A map chunk whose bits are all
// equal takes 10 bytes instead of 512, so full arenas need little memory.
#pragma once

#include <array>
#include <bit>
#include <cstdint>
#include <memory>
#include <vector>

#include "meta/schema/records.h"

namespace etcfs::block {

class ChunkedBits {
 public:
  static constexpr std::uint64_t kWordBits = 64;
  static constexpr std::uint64_t kChunkWords = meta::kArenaChunkBlocks / kWordBits;

  bool empty() const { return ones_.empty(); }
  std::uint64_t chunks() const { return ones_.size(); }
  std::uint64_t words() const { return chunks() * kChunkWords; }
  std::uint64_t ones(std::uint64_t chunk) const { return ones_[chunk]; }

  // `value` is that of the added bits.
  void resize(std::uint64_t chunks, bool value = false) {
    mixed_.resize(chunks);
    ones_.resize(chunks, value ? meta::kArenaChunkBlocks : 0);
  }

  std::uint64_t operator[](std::uint64_t word) const {
    if (const auto& mixed = mixed_[word / kChunkWords]) return (*mixed)[word % kChunkWords];
    return ones_[word / kChunkWords] == 0 ? 0 : ~0ull;
  }
  bool test(std::uint64_t bit) const { return (*this)[bit / kWordBits] >> bit % kWordBits & 1; }
  void set(std::uint64_t word, std::uint64_t mask) { store(word, (*this)[word] | mask); }
  void clear(std::uint64_t word, std::uint64_t mask) { store(word, (*this)[word] & ~mask); }

  void store(std::uint64_t word, std::uint64_t value) {
    const std::uint64_t before = (*this)[word];
    if (value == before) return;
    std::unique_ptr<Words>& mixed = mixed_[word / kChunkWords];
    if (!mixed) (mixed = std::make_unique<Words>())->fill(before);
    (*mixed)[word % kChunkWords] = value;
    std::uint16_t& ones = ones_[word / kChunkWords];
    ones = static_cast<std::uint16_t>(ones + std::popcount(value) - std::popcount(before));
    if (ones == 0 || ones == meta::kArenaChunkBlocks) mixed.reset();
  }

 private:
  using Words = std::array<std::uint64_t, kChunkWords>;

  std::vector<std::unique_ptr<Words>> mixed_;  // null if the chunk's bits are all equal
  std::vector<std::uint16_t> ones_;
};

}  // namespace etcfs::block
