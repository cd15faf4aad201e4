// ExtentReader is the only way to read file data from the device. Live files, snapshots, dumps, the
// scrubber and repair all use it; the layout test rejects other reads.
//
// It takes no lock. The caller keeps the blocks from being reused during a read, or checks
// afterwards that they were not. Only then does kChecksum mean damage; its message names the file
// offset and the device block.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "block/device.h"
#include "block/sum_table.h"
#include "meta/schema/records.h"

namespace etcfs::block {

class Space;

// The data of extents, of any files, that one device request has read.
class ExtentGroup {
 public:
  struct Limits {
    std::uint64_t gap_blocks = 0;  // between two extents; cheaper to read than another request
    std::uint64_t request_blocks = UINT64_MAX;
  };
  // Extends the last request over `extent`, or adds one, and returns its index. Call it for the
  // extents in device order.
  static std::size_t plan(std::vector<meta::DeviceRange>& requests, const meta::Extent& extent,
                          Limits limits);

 private:
  friend class ExtentReader;
  meta::DeviceRange range_;
  Buffer buffer_;
};

class ExtentReader {
 public:
  // With a `space`, the reader follows a device that another node has grown. A block that is still
  // beyond its end gives kWrongDevice, or kCorrupt if it is beyond the filesystem too.
  // Copies of a reader share its cache of sum blocks.
  explicit ExtentReader(Device& device, const Space* space = nullptr,
                        std::size_t cached_sum_blocks = 256)
      : device_(device), space_(space), sums_(std::make_shared<SumCache>(cached_sum_blocks)) {}

  // These functions block. An extent may be any written part of a stored one. The data arrives at
  // the start of `into`.
  Result<void> read(const meta::Extent& extent, std::span<std::byte> into) const {
    return read_adjacent({&extent, 1}, into);
  }
  // One request for extents that follow each other on the device.
  Result<void> read_adjacent(std::span<const meta::Extent> extents,
                             std::span<std::byte> into) const;
  Result<ExtentGroup> read_group(meta::DeviceRange request) const;
  Result<std::span<const std::byte>> data_of(ExtentGroup& group, const meta::Extent& extent) const;
  // Brings a sum block into the cache. kChecksum if it is damaged.
  Result<void> load_sums(meta::SumBlock block) const;
  // For blocks whose file is unknown or irrelevant: to test the medium, or to copy them unchanged.
  Result<void> read_raw(meta::DeviceRange range, std::span<std::byte> into) const;

  // An extent's sums, until the caller blocks. Empty if it has none, or they are not in memory.
  std::span<const std::uint32_t> known_sums(const meta::Extent& extent) const;
  SumCache& sum_cache() const { return *sums_; }

 private:
  Result<bool> read_sum_table(meta::SumBlock block, SumTable& table) const;
  Result<void> verify(const meta::Extent& extent, std::span<std::byte> data) const;
  Result<void> verify_again(const meta::Extent& extent, std::span<std::byte> data) const;

  Device& device_;
  const Space* const space_;
  const std::shared_ptr<SumCache> sums_;
};

}  // namespace etcfs::block
