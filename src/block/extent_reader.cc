#include "block/extent_reader.h"

#include <algorithm>

#include "base/assert.h"
#include "block/space.h"

namespace etcfs::block {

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

std::span<const std::byte> ExtentGroup::data_of(const meta::Extent& extent) const {
  ETCFS_ASSERT(extent.device_block >= range_.block &&
               extent.device_block + extent.blocks <= range_.end());
  return {buffer_.data() + ((extent.device_block - range_.block) << kBlockShift),
          extent.blocks << kBlockShift};
}

Result<void> ExtentReader::read(const meta::Extent& extent, std::span<std::byte> into) const {
  ETCFS_ASSERT(!extent.unwritten());
  return read_raw({extent.device_block, extent.blocks}, into);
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

}  // namespace etcfs::block
