#include "fs/kernel/found_names.h"

#include <gtest/gtest.h>

#include <chrono>

namespace etcfs::fs {
namespace {

using namespace std::chrono_literals;
using Names = std::vector<FoundNames::Name>;
constexpr Time kNow{std::chrono::hours(1)};
const Ino kDir(Family(5), 0), kOther(Family(6), 0), kFile(Family(5), 1), kElse(Family(5), 2);
const FoundNames::Name kOld{kOther, "old"}, kNew{kDir, "new"}, kThird{kDir, "third"};

TEST(FoundNames, WhatWasLeftWithoutProofEverybodyMayHaveFound) {
  FoundNames found;
  found.left(kOld, kFile, kNow);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{kOld});
  EXPECT_EQ(found.others(2, kNew, kFile, kNow - 1s), Names{kOld});
  EXPECT_EQ(found.others(1, kNew, kFile, kNow + 1s),
            Names{kOld});  // it may have lost the processor
  EXPECT_EQ(found.others(1, kNew, kFile, kNow + 1s + 1ns), Names{});
  EXPECT_EQ(found.others(1, kOld, kFile, kNow), Names{});  // the name it asks for
  EXPECT_EQ(found.others(1, kNew, kElse, kNow), Names{});
}

TEST(FoundNames, WhatWasToldOnlyTheOneWhoAskedBefore) {
  FoundNames found;
  found.told(1, kOld, kFile, false, kNow);
  found.asks(1, kNew, kNow);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{kOld});
  EXPECT_EQ(found.others(2, kNew, kFile, kNow), Names{});
  found.told(1, kNew, kElse, false, kNow);  // what the kernel had there: it asks again
  found.asks(1, kNew, kNow);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{kOld});
  found.asks(1, kThird, kNow);
  EXPECT_EQ(found.others(1, kThird, kFile, kNow), Names{});
}

TEST(FoundNames, WhatMayBeCachedIsTheKernels) {
  FoundNames found;
  found.told(1, kOld, kFile, true, kNow);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{});
}

TEST(FoundNames, ARenameThatWasSentEndsIt) {
  FoundNames found;
  found.told(1, kOld, kFile, false, kNow);
  found.walks_again(1, kNew, kNow);
  found.ended(1);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{});
  EXPECT_FALSE(found.is_second_walk(1, kNow));
}

TEST(FoundNames, InTheSecondWalkItIsKnownWhatWasFound) {
  FoundNames found;
  found.left(kOld, kFile, kNow);
  found.told(1, kThird, kFile, false, kNow);
  found.walks_again(1, kNew, kNow);
  ASSERT_TRUE(found.is_second_walk(1, kNow));
  EXPECT_FALSE(found.is_second_walk(2, kNow));
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{});  // the new name is looked up first
  found.told(1, kOld, kFile, true, kNow + 50ms);
  found.asks(1, kNew, kNow + 50ms);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow + 50ms), Names{kOld});
  EXPECT_EQ(found.others(1, kNew, kElse, kNow + 50ms), Names{});
  EXPECT_EQ(found.others(2, kNew, kFile, kNow), Names{kOld});
}

TEST(FoundNames, ASecondWalkEndsWithItsNames) {
  FoundNames found;
  found.walks_again(1, kNew, kNow);
  EXPECT_TRUE(found.is_second_walk(1, kNow + 10s));  // it had to wait for its directories
  EXPECT_FALSE(found.is_second_walk(1, kNow + 10s + 1ns));
  found.told(1, kOld, kFile, false, kNow + 5s);
  EXPECT_TRUE(found.is_second_walk(1, kNow + 10s));
  found.missed(1, kNew, kNow + 6s);  // what was not there is asked for twice
  EXPECT_TRUE(found.is_second_walk(1, kNow + 6100ms));
  EXPECT_FALSE(found.is_second_walk(1, kNow + 6101ms));

  found.walks_again(2, kNew, kNow);
  found.missed(2, kOld, kNow + 1ms);  // there is nothing to be renamed
  EXPECT_FALSE(found.is_second_walk(2, kNow + 2ms));

  found.walks_again(3, kNew, kNow);
  found.told(3, kNew, kElse, false, kNow + 1s);
  EXPECT_TRUE(found.is_second_walk(3, kNow + 1100ms));
  EXPECT_FALSE(found.is_second_walk(3, kNow + 1101ms));
}

}  // namespace
}  // namespace etcfs::fs
