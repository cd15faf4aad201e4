#include "fs/namespace/listing_position.h"

#include <gtest/gtest.h>

namespace etcfs::fs {
namespace {

TEST(ListingPosition, IsExactForOrdinaryDirectories) {
  for (const std::uint64_t end : {16U, 17U, 1023U, 1024U, 1000003U, (1U << 28) - 1})
    for (const std::uint64_t cookie : {std::uint64_t{1}, end - 1}) {
      const ListingPosition position{cookie, end};
      EXPECT_EQ(ListingPosition::decode(position.encode()), position);
      EXPECT_LE(position.encode(), std::uint64_t(end < 1024 ? INT32_MAX : INT64_MAX));
    }
}

TEST(ListingPosition, RoundsALargeLimitUpOnce) {
  for (unsigned width = 29; width <= 48; ++width)
    for (const std::uint64_t end : {(1ULL << (width - 1)) + 1, (1ULL << width) - 1}) {
      const ListingPosition first = ListingPosition::decode(ListingPosition{end - 1, end}.encode());
      EXPECT_EQ(first.cookie, end - 1);
      EXPECT_GE(first.end, end);
      EXPECT_LE(first.end - end, end / 256);
      EXPECT_EQ(ListingPosition::decode(first.encode()), first);
    }
}

TEST(ListingPosition, ABareCookieHasNoLimit) {
  const ListingPosition bare{4711, UINT64_MAX};
  EXPECT_EQ(ListingPosition::decode(4711), bare);
  EXPECT_EQ(bare.encode(), 4711U);
  EXPECT_TRUE(bare.plausible(4712));
  EXPECT_FALSE(bare.plausible(4711));
}

}  // namespace
}  // namespace etcfs::fs
