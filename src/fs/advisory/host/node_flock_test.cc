#include "fs/advisory/host/node_flock.h"

#include <gtest/gtest.h>

#include <set>

namespace etcfs::fs {
namespace {

class NodeFlock : public testing::Test {
 protected:
  static constexpr FlockMode kNone = FlockMode::kNone, kShared = FlockMode::kShared,
                             kExclusive = FlockMode::kExclusive;

  static AdvisoryLock entry(const NodeName& node, std::uint64_t epoch) {
    return {.node = node, .epoch = Epoch{epoch}, .flock = true};
  }
  void set(const NodeName& node, LocalFlock needed, std::uint64_t epoch = 1) {
    set_node_flock(list_, entry(node, epoch), needed, has_ended_);
  }
  FlockStanding standing(const NodeName& node, std::uint64_t epoch = 1) const {
    return standing_in(list_, entry(node, epoch), has_ended_);
  }

  AdvisoryLocks list_;
  std::set<NodeName> fenced_;  // in their first epoch
  const HasEnded has_ended_ = [this](const AdvisoryLock& lock) {
    return lock.epoch == Epoch{1} && fenced_.contains(lock.node);
  };
};

TEST_F(NodeFlock, WaitersKeepTheirOrderWhenTheyAskAgain) {
  for (const char* node : {"a", "b", "c", "b"}) set(node, {.held = kExclusive});
  EXPECT_EQ(standing("a").awaited, kExclusive);
  set("a", {});
  EXPECT_EQ(standing("b").own, kExclusive);
  EXPECT_EQ(standing("c").others, kExclusive);
  set("c", {});
  set("b", {});
  EXPECT_TRUE(list_.empty());
}

TEST_F(NodeFlock, ANodeKeepsItsSharedLockWhileItWaitsForAnExclusiveOne) {
  set("a", {.held = kShared});
  set("b", {.held = kShared, .wanted = kExclusive});
  EXPECT_EQ(standing("b").own, kShared);
  set("a", {});
  EXPECT_EQ(standing("b").own, kExclusive);
}

TEST_F(NodeFlock, TwoNodesThatConvertAtOnceDoNotDeadlock) {
  for (const FlockMode mode : {kShared, kExclusive})
    for (const char* node : {"a", "b"}) set(node, {.held = mode});
  EXPECT_EQ(standing("a").own, kNone);
  EXPECT_EQ(standing("b").own, kExclusive);
}

TEST_F(NodeFlock, AFencedNodesLockStaysUntilItIsInTheWay) {
  set("a", {.held = kShared});
  fenced_.insert("a");
  EXPECT_EQ(standing("b").others, kNone);
  set("b", {.held = kShared});
  EXPECT_EQ(standing("a", 2).earlier, kShared);
  set("b", {.held = kExclusive});
  EXPECT_EQ(standing("a", 2).earlier, kNone);
}

TEST_F(NodeFlock, ANodeRemovesTheEntriesOfItsEarlierEpoch) {
  set("a", {.held = kExclusive});
  fenced_.insert("a");
  set("a", {}, 2);
  EXPECT_TRUE(list_.empty());
}

}  // namespace
}  // namespace etcfs::fs
