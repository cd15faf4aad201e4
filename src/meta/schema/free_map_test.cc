#include "meta/schema/free_map.h"

#include <gtest/gtest.h>

#include "meta/schema/bitmap.h"
#include "meta/schema/features.h"

namespace etcfs::meta {
namespace {

std::string striped_chunk(std::uint64_t first, std::uint64_t width) {
  std::string bits(kArenaChunkBlocks / 8, '\0');
  for (std::uint64_t at = first; at < kArenaChunkBlocks; at += 2 * width)
    set_bits(bits, {at, std::min(width, kArenaChunkBlocks - at)});
  return bits;
}

TEST(MapRuns, KeepEveryBitAndAreNeverLonger) {
  for (const std::uint64_t first : {0, 1, 7, 8, 4095, 4096})
    for (const std::uint64_t width : {1, 3, 15, 16, 17, 64, 129, 4096}) {
      const std::string bits = striped_chunk(first, width);
      const std::string value = encode_chunk(bits, kFeatureMapRuns);
      EXPECT_EQ(*decode_amap(value), bits);
      EXPECT_LE(value.size(), encode_amap(bits).size());
      EXPECT_EQ(encode_chunk(bits, kKnownFeatures & ~kFeatureMapRuns), encode_amap(bits));
    }
}

TEST(MapRuns, AlternatingClustersAreShort) {
  EXPECT_EQ(encode_chunk(striped_chunk(256, 256), kFeatureMapRuns).size(), 34U);
  EXPECT_EQ(encode_chunk(striped_chunk(64, 64), kFeatureMapRuns).size(), 66U);
}

TEST(MapRuns, InvalidOnesAreRefused) {
  const std::string valid = "\x12\x02\x01\x01", odd = "\x12\x01\x01";
  const std::string empty_run("\x12\x02\x01\x00", 4), too_long = "\x12\x03\x01\x80\x20";
  EXPECT_TRUE(decode_amap(valid));
  for (const std::string& value :
       {odd, empty_run, too_long, encode_amap(full_chunk_bits()) + valid})
    EXPECT_EQ(decode_amap(value).error(), Reason::kCorrupt);
}

}  // namespace
}  // namespace etcfs::meta
