// The checksum of a data block, the content of a sum block, and a cache of such contents.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <list>
#include <map>
#include <span>

#include "meta/schema/checksums.h"

namespace etcfs::block {

std::uint32_t block_sum(meta::SumKind kind, const std::byte* block);  // of kBlockBytes

using SumTable = std::array<std::uint32_t, meta::kSumSlots>;

// On the device, each slot is XORed with the table's CRC. A slot that matches its data therefore
// proves that data even if the rest of the block is damaged, and no slot of a stale block matches.
std::uint32_t encode_sum_table(const SumTable& table, std::byte* block);  // returns that CRC
// Returns whether the whole table is intact.
bool decode_sum_table(const std::byte* block, std::uint32_t crc, SumTable& table);

// The intact tables that were used last. A key identifies the content, so no entry becomes stale.
class SumCache {
 public:
  explicit SumCache(std::size_t max_tables) : max_tables_(max_tables) {}

  const SumTable* find(meta::SumBlock block);  // valid until the next insert(); or null
  void insert(meta::SumBlock block, const SumTable& table);

 private:
  struct Entry {
    meta::SumBlock block;
    SumTable table;
  };

  const std::size_t max_tables_;
  std::list<Entry> oldest_first_;
  std::map<std::uint64_t, std::list<Entry>::iterator> by_device_block_;
};

}  // namespace etcfs::block
