#include "block/block_set.h"

#include <gtest/gtest.h>

#include <random>

namespace etcfs::block {
namespace {

std::vector<BlockSet::Range> runs_with(bool value, const std::vector<char>& bits,
                                       BlockSet::Range range) {
  std::vector<BlockSet::Range> runs;
  for (std::uint64_t block = range.block; block < range.end(); ++block) {
    if ((bits[block] != 0) != value) continue;
    if (runs.empty() || runs.back().end() != block) runs.push_back({block, 0});
    ++runs.back().blocks;
  }
  return runs;
}

void expect_set_equals(const BlockSet& set, const std::vector<char>& bits) {
  const auto runs = runs_with(true, bits, {0, bits.size()});
  ASSERT_EQ(set.inside(BlockSet::kAll), runs);
  EXPECT_EQ(set.runs(), runs.size());
  std::uint64_t end = 0;
  for (const BlockSet::Range run : runs) {
    const BlockSet::Run in = set.run_at(run.end() - 1), gap = set.run_at(end);
    ASSERT_TRUE(in.inside && in.range == run);
    ASSERT_TRUE(run.block == 0 ||
                (!gap.inside && gap.range.block == end && gap.range.end() == run.block));
    end = run.end();
  }
  EXPECT_EQ(set.run_at(end).range, (BlockSet::Range{end, UINT64_MAX - end}));
}

TEST(BlockSet, EqualsABitmapWhileLeavesSplitAndMerge) {
  constexpr std::uint64_t kBlocks = 30'000;
  for (unsigned seed = 1; seed <= 4; ++seed) {
    SCOPED_TRACE(seed);
    std::mt19937_64 random(seed);
    const auto pick = [&random](std::uint64_t most) {
      return BlockSet::Range{random() % kBlocks, random() % most};
    };
    BlockSet set;
    std::vector<char> bits(2 * kBlocks);
    for (int round = 0; round < 12; ++round) {
      expect_set_equals(set, bits);
      for (int n = 0; n < 3000; ++n) {
        const BlockSet::Range range = pick(round > 3 && n == 0 ? kBlocks / seed : 4);
        set.add(range);
        std::fill_n(&bits[range.block], range.blocks, 1);
      }
      const BlockSet::Range range = pick(kBlocks);
      EXPECT_EQ(set.inside(range), runs_with(true, bits, range));
      EXPECT_EQ(set.outside(range), runs_with(false, bits, range));
      EXPECT_EQ(static_cast<std::ptrdiff_t>(set.count(range)),
                std::count(&bits[range.block], &bits[range.end()], 1));
    }
  }
}

}  // namespace
}  // namespace etcfs::block
