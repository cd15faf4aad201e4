// The directory offset that the kernel and telldir(3) see.
//
// A listing shows only entries whose cookie existed when it began, so it ends however many names
// the reader creates. The offset carries that limit. The daemon therefore keeps no state for a
// listing, and the kernel never joins parts of listings with different limits in its cache.
//
// A paged directory is listed in the order of its names. The cookie is then that of the next entry,
// and ListingAnchors finds its name.
#pragma once

#include <cstdint>

namespace etcfs::fs {

struct ListingPosition {
  std::uint64_t cookie = 0;  // of the last entry returned; below `end`
  std::uint64_t end = 0;     // cookies from here on are not listed
  bool by_name = false;

  static constexpr std::uint64_t kAfterDots = 2, kAfterNames = 3;         // the latter only by name
  static constexpr std::uint64_t kMaxEndByName = std::uint64_t{1} << 38;  // exclusive

  // A positive off_t. It fits 31 bits while `end` is below 2^10. From 2^28 on, `end` is rounded up.
  std::uint64_t encode() const;
  // A bare cookie, as release 0.1 hands out, decodes to a position without a limit.
  static ListingPosition decode(std::uint64_t offset);
  // False if no listing of a directory with this next cookie can have reached the position.
  bool plausible(std::uint64_t next_cookie) const {
    return by_name || cookie < (end == UINT64_MAX ? next_cookie : end);
  }

  // No entry can follow, and the position of a listing that has found none to follow.
  bool is_last() const { return !by_name && end != UINT64_MAX && cookie + 1 >= end; }
  ListingPosition skip_rest() const {
    return end == UINT64_MAX ? *this : ListingPosition{end - 1, end};
  }

  friend bool operator==(const ListingPosition&, const ListingPosition&) = default;
};

}  // namespace etcfs::fs
