// Short form: bit 30 set, 10 bits of end, 10 bits of cookie.
// Long form: the width W of a cookie from bit 57 up, the leading bits of end - 1, W bits of cookie.
#include "fs/bodies/listing_position.h"

#include <bit>

namespace etcfs::fs {
namespace {

constexpr unsigned kShortWidth = 10;
constexpr std::uint64_t kShortMark = std::uint64_t{1} << 30;
constexpr unsigned kPayloadBits = 57;

constexpr std::uint64_t low_bits(unsigned count) { return (std::uint64_t{1} << count) - 1; }

// The trailing bits of the limit for which the long form has no room.
constexpr unsigned dropped_bits(unsigned width) {
  return 2 * width > kPayloadBits ? 2 * width - kPayloadBits : 0;
}

}  // namespace

std::uint64_t ListingPosition::encode() const {
  const auto width = static_cast<unsigned>(std::bit_width(end));
  if (width <= kShortWidth) return kShortMark | end << kShortWidth | cookie;
  if (width > kPayloadBits) return cookie;
  return std::uint64_t{width} << kPayloadBits | (end - 1) >> dropped_bits(width) << width | cookie;
}

ListingPosition ListingPosition::decode(std::uint64_t offset) {
  if ((offset & ~low_bits(2 * kShortWidth)) == kShortMark)
    return {offset & low_bits(kShortWidth), offset >> kShortWidth & low_bits(kShortWidth)};
  const auto width = static_cast<unsigned>(offset >> kPayloadBits);
  if (width == 0 || width > kPayloadBits) return {offset, UINT64_MAX};
  const std::uint64_t leading = (offset & low_bits(kPayloadBits)) >> width;
  return {offset & low_bits(width), (leading + 1) << dropped_bits(width)};
}

}  // namespace etcfs::fs
