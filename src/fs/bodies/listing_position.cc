// Short form: bit 30 set, 10 bits of end, 10 bits of cookie.
// Long form: the width W of a cookie from bit 57 up, the leading bits of end - 1, W bits of cookie.
// By name: the long form, with 58 to 63 in place of the widths 28, 30 … 38. Release 0.3 refuses it.
#include "fs/bodies/listing_position.h"

#include <algorithm>
#include <bit>

namespace etcfs::fs {
namespace {

constexpr unsigned kShortWidth = 10;
constexpr std::uint64_t kShortMark = std::uint64_t{1} << 30;
constexpr unsigned kPayloadBits = 57;
constexpr unsigned kFirstNameTag = kPayloadBits + 1, kFirstNameWidth = 28;

constexpr std::uint64_t low_bits(unsigned count) { return (std::uint64_t{1} << count) - 1; }

// The trailing bits of the limit for which the long form has no room.
constexpr unsigned dropped_bits(unsigned width) {
  return 2 * width > kPayloadBits ? 2 * width - kPayloadBits : 0;
}

std::uint64_t long_form(std::uint64_t tag, unsigned width, const ListingPosition& at) {
  return tag << kPayloadBits | (at.end - 1) >> dropped_bits(width) << width | at.cookie;
}

}  // namespace

std::uint64_t ListingPosition::encode() const {
  const auto width = static_cast<unsigned>(std::bit_width(end));
  if (by_name) {
    const auto bits = static_cast<unsigned>(std::bit_width(end - 1));
    const unsigned steps = (std::max(bits, kFirstNameWidth) - kFirstNameWidth + 1) / 2;
    return long_form(kFirstNameTag + steps, kFirstNameWidth + 2 * steps, *this);
  }
  if (width <= kShortWidth) return kShortMark | end << kShortWidth | cookie;
  if (width > kPayloadBits) return cookie;
  return long_form(width, width, *this);
}

ListingPosition ListingPosition::decode(std::uint64_t offset) {
  if ((offset & ~low_bits(2 * kShortWidth)) == kShortMark)
    return {offset & low_bits(kShortWidth), offset >> kShortWidth & low_bits(kShortWidth)};
  const auto tag = static_cast<unsigned>(offset >> kPayloadBits);
  const bool by_name = tag >= kFirstNameTag && offset <= INT64_MAX;
  const unsigned width = by_name ? kFirstNameWidth + 2 * (tag - kFirstNameTag) : tag;
  if (width == 0 || width > kPayloadBits) return {offset, UINT64_MAX};
  const std::uint64_t leading = (offset & low_bits(kPayloadBits)) >> width;
  return {offset & low_bits(width), (leading + 1) << dropped_bits(width), by_name};
}

}  // namespace etcfs::fs
