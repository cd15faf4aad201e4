#include "meta/schema/checksums.h"

#include <algorithm>
#include <array>

#include "base/assert.h"

namespace etcfs::meta {

Checksums::Checksums(SumKind kind, std::span<const std::uint32_t> values) {
  ETCFS_ASSERT(values.size() <= kRecordSums);
  if (!values.empty()) s_.kind = kind;
  store(values);
}

Checksums::Checksums(SumKind kind, SumBlock block, std::uint64_t slot) {
  ETCFS_ASSERT(block.device_block != 0 && slot <= kSumSlots);
  s_.block = block.device_block;
  s_.crc = block.crc;
  s_.kind = kind;
  s_.slot = static_cast<std::uint16_t>(slot);
}

void Checksums::store(std::span<const std::uint32_t> values) {
  s_.count = static_cast<std::uint8_t>(values.size());
  if (on_heap()) {
    s_.heap = new std::uint32_t[values.size()];
    std::ranges::copy(values, s_.heap);
  } else {
    for (std::size_t i = 0; i < s_.count; ++i) s_.few[i] = values[i];
  }
}

Checksums Checksums::slice(std::uint64_t skip, std::uint64_t blocks) const {
  if (empty()) return {};
  if (in_block()) return {kind(), block(), slot() + skip};
  ETCFS_ASSERT(skip + blocks <= s_.count);
  return {kind(), values().subspan(skip, blocks)};
}

bool Checksums::append(std::uint64_t blocks, const Checksums& next) {
  if (empty() || next.empty()) return empty() == next.empty();
  if (in_block() != next.in_block() || kind() != next.kind()) return false;
  if (in_block()) return block() == next.block() && slot() + blocks == next.slot();
  const std::size_t count = values().size() + next.values().size();
  if (count > kRecordSums) return false;
  std::array<std::uint32_t, kRecordSums> both{};
  std::ranges::copy(next.values(), std::ranges::copy(values(), both.begin()).out);
  *this = Checksums(kind(), std::span(both).first(count));
  return true;
}

bool Checksums::operator==(const Checksums& other) const {
  if (in_block() != other.in_block() || kind() != other.kind()) return false;
  return in_block() ? block() == other.block() && slot() == other.slot()
                    : std::ranges::equal(values(), other.values());
}

}  // namespace etcfs::meta
