#include "block/sum_table.h"

#include <isa-l/crc.h>
#include <xxhash.h>

#include <bit>
#include <cstring>

#include "base/units.h"
#include "block/xxh3_avx2.h"

namespace etcfs::block {
namespace {

static_assert(sizeof(SumTable) == kBlockBytes && std::endian::native == std::endian::little);

// ISA-L leaves both inversions to its caller, and does not write to the buffer.
std::uint32_t block_crc(const std::byte* block) {
  return ~crc32_iscsi(reinterpret_cast<unsigned char*>(const_cast<std::byte*>(block)), kBlockBytes,
                      ~0U);
}

}  // namespace

std::uint32_t block_sum(meta::SumKind kind, const std::byte* block) {
  // The CPU's own prefetcher stops at each page, and does not follow ISA-L's three streams.
  for (std::size_t at = 0; at < kBlockBytes; at += 64) __builtin_prefetch(block + at);
  if (kind == meta::SumKind::kCrc32c) return block_crc(block);
#if defined(__x86_64__)
  if (__builtin_cpu_supports("avx2"))
    return static_cast<std::uint32_t>(xxh3_avx2(block, kBlockBytes));
#endif
  return static_cast<std::uint32_t>(XXH3_64bits(block, kBlockBytes));
}

std::uint32_t encode_sum_table(const SumTable& table, std::byte* block) {
  const std::uint32_t crc = block_crc(reinterpret_cast<const std::byte*>(table.data()));
  SumTable stored = table;
  for (std::uint32_t& slot : stored) slot ^= crc;
  std::memcpy(block, stored.data(), kBlockBytes);
  return crc;
}

bool decode_sum_table(const std::byte* block, std::uint32_t crc, SumTable& table) {
  std::memcpy(table.data(), block, kBlockBytes);
  for (std::uint32_t& slot : table) slot ^= crc;
  return block_crc(reinterpret_cast<const std::byte*>(table.data())) == crc;
}

const SumTable* SumCache::find(meta::SumBlock block) {
  const auto found = by_device_block_.find(block.device_block);
  if (found == by_device_block_.end() || found->second->block != block) return nullptr;
  oldest_first_.splice(oldest_first_.end(), oldest_first_, found->second);
  return &found->second->table;
}

void SumCache::insert(meta::SumBlock block, const SumTable& table) {
  const auto [position, is_new] = by_device_block_.try_emplace(block.device_block);
  if (!is_new) oldest_first_.erase(position->second);
  position->second = oldest_first_.insert(oldest_first_.end(), {block, table});
  if (oldest_first_.size() <= max_tables_) return;
  by_device_block_.erase(oldest_first_.front().block.device_block);
  oldest_first_.pop_front();
}

}  // namespace etcfs::block
