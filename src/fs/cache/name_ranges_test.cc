#include "fs/cache/name_ranges.h"

#include <gtest/gtest.h>

#include "fs/bodies/listing_position.h"

namespace etcfs::fs {
namespace {

TEST(NameRanges, JoinAndShrink) {
  NameRanges ranges;
  ranges.add("d", "f");
  ranges.add("h", "k");
  EXPECT_EQ(ranges.gap_from("a"), "a");
  EXPECT_EQ(ranges.gap_from("d"), "f");
  ranges.add("f", "h");
  ranges.add("e", "g");
  EXPECT_EQ(ranges.gap_from("d"), "k");
  ranges.add("j", NameRanges::end_of_names());
  EXPECT_FALSE(ranges.all());
  ranges.add("", "e");
  EXPECT_TRUE(ranges.all());
  ranges.remove_below("m");
  EXPECT_FALSE(ranges.contains("l"));
  EXPECT_TRUE(ranges.contains(std::string(255, '\xff')));
}

TEST(ListingPosition, AnOffsetByNameIsPositiveAndStable) {
  for (std::uint64_t power = 32; power < ListingPosition::kMaxEndByName; power *= 2)
    for (const std::uint64_t end : {power, power + 1, 2 * power - 1}) {
      const std::uint64_t offset = ListingPosition{end - 1, end, true}.encode();
      const ListingPosition decoded = ListingPosition::decode(offset);
      EXPECT_EQ(offset >> 63, 0U);
      EXPECT_EQ(decoded, (ListingPosition{end - 1, std::max(end, decoded.end), true}));
      EXPECT_EQ(decoded.encode(), offset);
    }
}

}  // namespace
}  // namespace etcfs::fs
