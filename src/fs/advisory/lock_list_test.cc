#include "fs/advisory/lock_list.h"

#include <gtest/gtest.h>

namespace etcfs::fs {
namespace {

AdvisoryLock lock(std::uint64_t owner, bool exclusive, std::uint64_t start = 0,
                  std::uint64_t end = UINT64_MAX, std::uint64_t serial = 0) {
  return {"a", Epoch{1}, false, owner, start, end, exclusive, static_cast<int>(owner), serial};
}
using Ranges = std::vector<std::pair<std::uint64_t, std::uint64_t>>;
Ranges ranges(const AdvisoryLocks& list, std::uint64_t owner, bool exclusive) {
  Ranges out;
  for (const AdvisoryLock& h : list.held)
    if (h.owner == owner && h.exclusive == exclusive) out.emplace_back(h.start, h.end);
  return out;
}

TEST(LockList, NeighboursOfOneModeAreOne) {
  AdvisoryLocks list;
  take(list, lock(1, false, 0, 9));
  take(list, lock(1, false, 20, 29));
  EXPECT_EQ(ranges(list, 1, false), (Ranges{{0, 9}, {20, 29}}));
  take(list, lock(1, false, 10, 19));
  EXPECT_EQ(ranges(list, 1, false), (Ranges{{0, 29}}));
  take(list, lock(2, false, 30, UINT64_MAX));
  take(list, lock(1, true, 30, UINT64_MAX));
  EXPECT_EQ(ranges(list, 1, false), (Ranges{{0, 29}}));
  take(list, lock(1, false, 5, UINT64_MAX));
  EXPECT_EQ(ranges(list, 1, false), (Ranges{{0, UINT64_MAX}}));
  EXPECT_EQ(ranges(list, 1, true), Ranges{});
}

TEST(LockList, APlaceholderShrinksByWhatOthersHold) {
  AdvisoryLock all = as_placeholder(lock(0, true), Placeholder::kUnused);
  all.node = "fenced";
  AdvisoryLocks list;
  take(list, lock(1, false, 10, 19));
  add_placeholder(list, all);

  AdvisoryLocks next = list;
  EXPECT_TRUE(drop_dead(next, [](const NodeName&, Epoch) { return true; }));
  drop(next, lock(1, false));
  EXPECT_EQ(request_lock(next, lock(2, true, 15, 24)), Locked::kYes);
  keep_uncontested(next, list, is_placeholder);
  EXPECT_EQ(ranges(next, all.owner, true), (Ranges{{0, 9}, {25, UINT64_MAX}}));
  EXPECT_EQ(ranges(next, all.owner, false), (Ranges{{10, 14}}));

  AdvisoryLocks tested;
  keep_uncontested(tested, {.held = {all}}, is_placeholder, lock(2, true, 5, 6));
  EXPECT_EQ(ranges(tested, all.owner, true), (Ranges{{0, 4}, {7, UINT64_MAX}}));
  EXPECT_EQ(tested.held.size(), 2U);
}

TEST(LockList, UnlockingSplits) {
  AdvisoryLocks list;
  take(list, lock(1, true));
  EXPECT_TRUE(drop(list, lock(1, false, 10, 19)));
  EXPECT_EQ(ranges(list, 1, true), (Ranges{{0, 9}, {20, UINT64_MAX}}));
  EXPECT_FALSE(drop(list, lock(2, false)));
  EXPECT_TRUE(drop(list, lock(1, false, 0, 0)));
  EXPECT_TRUE(drop(list, lock(1, false, UINT64_MAX, UINT64_MAX)));
  EXPECT_EQ(ranges(list, 1, true), (Ranges{{1, 9}, {20, UINT64_MAX - 1}}));
  EXPECT_TRUE(drop(list, lock(1, false)));
  EXPECT_TRUE(list.empty());
}

TEST(LockList, HoldsIsTheWholeRangeInThatMode) {
  AdvisoryLocks list;
  take(list, lock(1, true, 0, 9));
  take(list, lock(1, false, 10, 19));
  EXPECT_TRUE(holds(list, lock(1, false, 5, 15)));
  EXPECT_FALSE(holds(list, lock(1, true, 5, 15)));
  EXPECT_TRUE(holds(list, lock(1, true, 5, 9)));
  EXPECT_FALSE(holds(list, lock(1, false, 15, 20)));
  EXPECT_FALSE(holds(list, lock(2, false, 0, 0)));
}

TEST(LockList, AskingAgainChangesNothing) {
  AdvisoryLocks list;
  take(list, lock(2, false, 0, 4));
  for (const AdvisoryLock& l : {lock(1, false, 0, 9, 7), lock(1, true, 0, 9, 8),
                                lock(1, true, 5, 9), lock(3, true, 0, 0)}) {
    const Locked first = request_lock(list, l);
    const AdvisoryLocks after = list;
    EXPECT_EQ(request_lock(list, l), first);
    EXPECT_EQ(list, after);
  }
  EXPECT_EQ(list.waiting.size(), 1u);
}

TEST(LockList, GrantsInOrderWhatIsFree) {
  AdvisoryLocks list;
  take(list, lock(1, true));
  EXPECT_EQ(request_lock(list, lock(2, false, 0, 9, 1)), Locked::kWaits);
  EXPECT_EQ(request_lock(list, lock(3, true, 5, 15, 2)), Locked::kWaits);
  EXPECT_EQ(request_lock(list, lock(4, false, 0, 5, 3)), Locked::kWaits);
  EXPECT_EQ(request_lock(list, lock(5, true, 20, 20, 4)), Locked::kWaits);
  drop(list, lock(1, false));
  grant(list);
  EXPECT_TRUE(holds(list, lock(2, false, 0, 9)));
  EXPECT_TRUE(holds(list, lock(5, true, 20, 20)));
  ASSERT_EQ(list.waiting.size(), 2u);  // 4 could, but 3 was there first
  EXPECT_TRUE(held_back(list, list.waiting[1]));
  EXPECT_FALSE(held_back(list, list.waiting[0]));
  EXPECT_EQ(request_lock(list, lock(6, false, 0, 5)), Locked::kYes);  // does not wait
  drop(list, lock(2, false));
  drop(list, lock(6, false));
  grant(list);
  EXPECT_TRUE(holds(list, lock(3, true, 5, 15)));
  EXPECT_EQ(list.waiting.size(), 1u);
}

TEST(LockList, AWeakerModeFreesOthers) {
  AdvisoryLocks list;
  take(list, lock(1, true));
  EXPECT_EQ(request_lock(list, lock(2, false, 0, 0, 1)), Locked::kWaits);
  EXPECT_EQ(request_lock(list, lock(1, false)), Locked::kYes);
  EXPECT_TRUE(list.waiting.empty());
  EXPECT_TRUE(holds(list, lock(2, false, 0, 0)));
}

TEST(LockList, TheDeadCountForNothing) {
  AdvisoryLocks list;
  AdvisoryLock dead = lock(1, true), dead_wait = lock(1, true, 0, UINT64_MAX, 1);
  dead.node = dead_wait.node = "b";
  take(list, dead);
  EXPECT_EQ(request_lock(list, lock(2, true, 0, 9, 1)), Locked::kWaits);
  list.waiting.insert(list.waiting.begin(), dead_wait);
  const auto current = [](const NodeName& n, Epoch) { return n != "b"; };
  EXPECT_TRUE(drop_dead(list, current));
  EXPECT_FALSE(drop_dead(list, current));
  grant(list);
  EXPECT_TRUE(holds(list, lock(2, true, 0, 9)));
  EXPECT_TRUE(list.waiting.empty());
}

TEST(LockList, AFullOneGivesUpWhatNeedsNoMoreOfThem) {
  AdvisoryLocks list;
  AdvisoryLock lock;
  for (std::uint64_t i = 0; i < kMostAdvisoryLocks; ++i) {
    lock.start = 10 * i;
    lock.end = lock.start + 4;
    EXPECT_FALSE(needs_room_to_drop(list, lock));
    ASSERT_EQ(request_lock(list, lock), Locked::kYes);
  }
  lock.start = 100'000;
  lock.end = 100'004;
  EXPECT_EQ(request_lock(list, lock), Locked::kNoRoom);
  const auto needs = [&](std::uint64_t start, std::uint64_t end) {
    lock.start = start;
    lock.end = end;
    return needs_room_to_drop(list, lock);
  };
  EXPECT_TRUE(needs(22, 22));  // in the middle of one
  EXPECT_FALSE(needs(20, 22));
  EXPECT_FALSE(needs(22, 24));
  EXPECT_FALSE(needs(5, 500));
  lock.owner = 1;
  EXPECT_FALSE(needs(22, 22));
}

}  // namespace
}  // namespace etcfs::fs
