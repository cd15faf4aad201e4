#include "block/extent_reader.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/assert.h"
#include "block/space.h"

namespace etcfs::block {
namespace {

// How many leading blocks match their sums.
std::uint64_t matching_blocks(meta::SumKind kind, std::span<const std::uint32_t> sums,
                              std::span<const std::byte> data) {
  std::uint64_t good = 0;
  while (good < sums.size() && block_sum(kind, &data[good << kBlockShift]) == sums[good]) ++good;
  return good;
}

}  // namespace

std::size_t ExtentGroup::plan(std::vector<DeviceRange>& requests, const meta::Extent& extent,
                              Limits limits) {
  const std::uint64_t first = extent.device_block, end = first + extent.blocks;
  if (requests.empty() || first > requests.back().end() + limits.gap_blocks ||
      end - requests.back().block > limits.request_blocks)
    requests.push_back({first, 0});
  DeviceRange& request = requests.back();
  request.blocks = std::max(request.blocks, end - request.block);
  return requests.size() - 1;
}

Result<void> ExtentReader::read_adjacent(std::span<const meta::Extent> extents,
                                         std::span<std::byte> into) const {
  DeviceRange range{extents.front().device_block, 0};
  for (const meta::Extent& extent : extents) {
    ETCFS_ASSERT(!extent.unwritten() && extent.device_block == range.end());
    range.blocks += extent.blocks;
  }
  ETCFS_CHECK(read_raw(range, into));
  for (const meta::Extent& extent : extents)
    ETCFS_CHECK(verify(extent, into.subspan((extent.device_block - range.block) << kBlockShift)));
  return {};
}

Result<std::span<const std::byte>> ExtentReader::data_of(ExtentGroup& group,
                                                         const meta::Extent& extent) const {
  ETCFS_ASSERT(extent.device_block >= group.range_.block &&
               extent.device_block + extent.blocks <= group.range_.end());
  const std::span data = group.buffer_.span().subspan(
      (extent.device_block - group.range_.block) << kBlockShift, extent.blocks << kBlockShift);
  ETCFS_CHECK(verify(extent, data));
  return std::span<const std::byte>(data);
}

Result<ExtentGroup> ExtentReader::read_group(DeviceRange request) const {
  ExtentGroup group;
  group.range_ = request;
  group.buffer_ = Buffer::scratch(request.blocks << kBlockShift);
  ETCFS_CHECK(read_raw(request, group.buffer_.span()));
  return group;
}

Result<void> ExtentReader::read_raw(DeviceRange range, std::span<std::byte> into) const {
  ETCFS_ASSERT(range.blocks <= into.size() >> kBlockShift);
  into = into.first(range.blocks << kBlockShift);
  Result<void> result = device_.read(range.block << kBlockShift, into);
  if (result || result.error() != Reason::kInvalid || !space_) return result;
  if (device_.poll_size()) result = device_.read(range.block << kBlockShift, into);
  if (!result && result.error() == Reason::kInvalid)
    return range.block < space_->fs_blocks() ? Reason::kWrongDevice : Reason::kCorrupt;
  return result;
}

// --- Checksums

std::span<const std::uint32_t> ExtentReader::known_sums(const meta::Extent& extent) const {
  if (!extent.sums.in_block()) return extent.sums.values();
  const SumTable* table = sums_->find(extent.sums.block());
  if (!table) return {};
  return std::span(*table).subspan(extent.sums.slot(), extent.blocks);
}

// Returns whether the table is intact.
Result<bool> ExtentReader::read_sum_table(meta::SumBlock block, SumTable& table) const {
  Buffer stored = Buffer::scratch(kBlockBytes);
  ETCFS_CHECK(read_raw({block.device_block, 1}, stored.span()));
  const bool intact = decode_sum_table(stored.data(), block.crc, table);
  if (intact) sums_->insert(block, table);
  return intact;
}

Result<void> ExtentReader::load_sums(meta::SumBlock block) const {
  if (sums_->find(block)) return {};
  const auto table = std::make_unique<SumTable>();
  ETCFS_TRY(const bool intact, read_sum_table(block, *table));
  if (intact) return {};
  return Err(Reason::kChecksum,
             fmt::format("the checksums in device block {} are damaged", block.device_block));
}

Result<void> ExtentReader::verify(const meta::Extent& extent, std::span<std::byte> data) const {
  if (extent.sums.empty()) return {};
  if (extent.sums.in_block()) {
    const Result<void> loaded = load_sums(extent.sums.block());
    if (!loaded && loaded.error() != Reason::kChecksum) return loaded;
  }
  if (matching_blocks(extent.sums.kind(), known_sums(extent), data) == extent.blocks) return {};
  return verify_again(extent, data);
}

// The fault may have been one of the transfer, so everything that has failed is read once more.
Result<void> ExtentReader::verify_again(const meta::Extent& extent,
                                        std::span<std::byte> data) const {
  ETCFS_CHECK(read_raw({extent.device_block, extent.blocks}, data));
  std::span<const std::uint32_t> sums = known_sums(extent);
  const auto table = std::make_unique<SumTable>();
  bool intact = true;
  if (sums.empty()) {
    ETCFS_TRY(intact, read_sum_table(extent.sums.block(), *table));
    sums = std::span(*table).subspan(extent.sums.slot(), extent.blocks);
  }
  const std::uint64_t good = matching_blocks(extent.sums.kind(), sums, data);
  if (good == extent.blocks) return {};
  std::string message =
      fmt::format("checksum mismatch at file offset {} (device block {})",
                  (extent.file_block + good) << kBlockShift, extent.device_block + good);
  if (!intact)
    message += fmt::format("; its checksum is in the damaged device block {}",
                           extent.sums.block().device_block);
  return Err(Reason::kChecksum, message);
}

}  // namespace etcfs::block
