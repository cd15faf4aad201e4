// ExtentReader is the only way to read file data from the device. Live files, snapshots, dumps, the
// scrubber and repair all use it; the layout test rejects other reads.
//
// It takes no lock. The caller keeps the blocks from being reused during a read, or checks
// afterwards that they were not.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "block/device.h"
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

  std::span<const std::byte> data_of(const meta::Extent& extent) const;

 private:
  friend class ExtentReader;
  meta::DeviceRange range_;
  Buffer buffer_;
};

class ExtentReader {
 public:
  // With a `space`, the reader follows a device that another node has grown. A block that is still
  // beyond its end gives kWrongDevice, or kCorrupt if it is beyond the filesystem too.
  explicit ExtentReader(Device& device, const Space* space = nullptr)
      : device_(device), space_(space) {}

  // These functions block. An extent may be any written part of a stored one. The data arrives at
  // the start of `into`.
  Result<void> read(const meta::Extent& extent, std::span<std::byte> into) const;
  Result<ExtentGroup> read_group(meta::DeviceRange request) const;
  // For blocks whose file is unknown or irrelevant: to test the medium, or to copy them unchanged.
  Result<void> read_raw(meta::DeviceRange range, std::span<std::byte> into) const;

 private:
  Device& device_;
  const Space* const space_;
};

}  // namespace etcfs::block
