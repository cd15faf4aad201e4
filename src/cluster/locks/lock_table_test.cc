#include "cluster/locks/lock_table.h"

#include <gtest/gtest.h>

namespace etcfs::cluster::locks {
namespace {

using enum RecordState;
constexpr auto kExclusive = LockMode::kExclusive;
const LockModes kEverything{kExclusive, kExclusive}, kReadDirectory{LockMode::kShared, {}};

class LockTableTest : public testing::Test {
 protected:
  static constexpr Family kFamily{7};
  rt::Runtime runtime_{{.simulated = true}};
  rt::Condition none_held_;
  LockTable table_{none_held_};
};
using LockTableDeathTest = LockTableTest;

TEST_F(LockTableTest, DirectTransactionsWaitUntilEveryReleaseHasCommitted) {
  const LockTable::Pin lock(table_, kFamily);
  {
    const FamilyLock::Change change(*lock, kAcquiring);
    EXPECT_FALSE(lock->can_begin(kReleasing));
    table_.acquire(*lock, {kEverything});
  }
  for (const LockModes& keep : {kReadDirectory, LockModes{}}) {
    const FamilyLock::Change change(*lock, kReleasing);
    lock->begin_release(keep);
    EXPECT_EQ(lock->usable(), lock->held());
    lock->close();
    EXPECT_EQ(lock->usable(), keep);
    EXPECT_NE(lock->held(), keep);
    table_.step_appended(*lock);
    table_.release(*lock);
    EXPECT_EQ(lock->held(), keep);
  }
  table_.step_committed(kFamily);
  for (RecordState state : {kAcquiring, kWithdrawing, kRepairing})
    EXPECT_FALSE(lock->can_begin(state));
  table_.step_committed(kFamily);
  for (RecordState state : {kAcquiring, kWithdrawing, kRepairing})
    EXPECT_TRUE(lock->can_begin(state));
}

TEST_F(LockTableTest, ReroutingEndsOnlyUnsatisfiedWaitsThatAllowIt) {
  WaitQueue queue;
  const WaitQueue::Waiter reader(queue, {.modes = kReadDirectory, .reroutable = true});
  const WaitQueue::Waiter writer(queue, {.modes = kEverything, .reroutable = true});
  const WaitQueue::Waiter other(queue, {.modes = kEverything});
  queue.satisfy(kReadDirectory);
  queue.reroute();
  EXPECT_TRUE(reader.satisfied());
  EXPECT_FALSE(reader.rerouted());
  EXPECT_TRUE(writer.satisfied());
  EXPECT_TRUE(writer.rerouted());
  EXPECT_FALSE(other.satisfied());
}

TEST_F(LockTableDeathTest, AReleaseThatWasNotClosedAborts) {
  const LockTable::Pin lock(table_, kFamily);
  table_.adopt(kFamily);
  const FamilyLock::Change change(*lock, kReleasing);
  lock->begin_release({});
  table_.step_appended(*lock);
  EXPECT_DEATH(table_.release(*lock), "closed");
}

TEST_F(LockTableDeathTest, ForbiddenTransitionsAbort) {
  const LockTable::Pin lock(table_, kFamily);
  EXPECT_DEATH(table_.acquire(*lock, {kEverything}), "kAcquiring");
  EXPECT_DEATH(lock->revocation().enter(RevocationState::kHandingOff), "can_enter");
  table_.step_appended(*lock);
  EXPECT_DEATH(const FamilyLock::Change change(*lock, kAcquiring), "can_enter");
}

TEST_F(LockTableTest, RowLivesUntilItsLastUseEnds) {
  FamilyLock& lock = table_.adopt(kFamily);
  const auto survives = [&] {
    { const LockTable::Pin pin(table_, kFamily); }
    return table_.find(kFamily) != nullptr;
  };
  ASSERT_TRUE(survives());
  table_.step_appended(lock);
  table_.abandon(lock);
  ASSERT_TRUE(survives());
  lock.turn().reserve(Turn::Purpose::kOperation);
  table_.step_committed(kFamily);
  ASSERT_TRUE(survives());
  lock.eviction().enter(EvictionState::kQueued);
  lock.turn().unreserve(Turn::Purpose::kOperation);
  ASSERT_TRUE(survives());
  lock.eviction().enter(EvictionState::kNone);
  EXPECT_FALSE(survives());
}

TEST_F(LockTableTest, UseReordersLocksAtMostOnceASecond) {
  FamilyLock* first = &table_.adopt(Family{1});
  FamilyLock* second = &table_.adopt(Family{2});
  const LockTable::Pin not_held(table_, kFamily);
  table_.note_served(*first, rt::now() + 1s);
  EXPECT_EQ(table_.least_recently_used(1), std::vector{first});
  table_.note_served(*first, rt::now() + 2s);
  EXPECT_EQ(table_.least_recently_used(9), (std::vector{second, first}));
  EXPECT_EQ(table_.held_count(), 2u);
}

TEST(LockWaitQueue, SumsTheNeedsOfUnsatisfiedWaiters) {
  const LockModes file{LockMode::kNone, FileModes::one(3, kExclusive)};
  WaitQueue queue;
  WaitQueue::Waiter reader(queue, {.modes = kReadDirectory, .hint = kEverything});
  {
    WaitQueue::Waiter writer(queue, {.modes = file});
    EXPECT_EQ(queue.needed_beyond({}), merge(kReadDirectory, file));
    EXPECT_EQ(queue.needed_beyond({}, file.files), kReadDirectory);
    EXPECT_EQ(queue.hints(), kEverything);
    queue.satisfy(kReadDirectory);
    EXPECT_EQ(queue.needed_beyond({}), file);
    EXPECT_FALSE(queue.all_satisfied());
  }
  EXPECT_TRUE(queue.all_satisfied());
}

TEST(LockOwnRequest, ReplacedRequestCanStillBeGrantedOnce) {
  OwnRequest request;
  request.issue({kReadDirectory, 1});
  request.issue({kEverything, 2});
  request.note_deletion(Revision{9});
  EXPECT_EQ(request.take_expected().modes, kEverything);
  EXPECT_EQ(request.take_expected().not_before, Revision{});
  request.accept({2}, false);
  EXPECT_EQ(request.state(), OwnRequest::State::kDeleted);
  EXPECT_FALSE(request.awaits(2));
  request.accept({1}, false);
  EXPECT_EQ(request.state(), OwnRequest::State::kNone);
}

TEST(LockInPlaceMarks, NinthFileMarksAllExclusiveFiles) {
  const auto held = FileModes::of({{1, 20, kExclusive}, {21, 30, LockMode::kShared}});
  InPlaceMarks marks;
  for (std::uint32_t i = 1; i <= 8; ++i) EXPECT_TRUE(marks.add(i, held));
  EXPECT_FALSE(marks.add(8, held));
  EXPECT_EQ(marks.files(), FileModes::range(1, 8, kExclusive));
  EXPECT_TRUE(marks.add(9, held));
  EXPECT_EQ(marks.files(), FileModes::range(1, 20, kExclusive));
  EXPECT_FALSE(marks.restrict_to(held));
  EXPECT_TRUE(marks.restrict_to(LockMode::kShared));
  EXPECT_TRUE(marks.files().none());
}

TEST_F(LockTableTest, AnAnswerServesOnlyThoseWhoWaitedBeforeItsQuery) {
  WaitQueue queue;
  std::string early_answer, late_answer;
  const LockModes files{LockMode::kNone, LockMode::kShared};
  const WaitQueue::Waiter early(queue, {.modes = files, .answer = &early_answer});
  EXPECT_TRUE(queue.begin_query(5));
  const WaitQueue::Waiter late(queue, {.modes = files, .answer = &late_answer});
  EXPECT_FALSE(queue.answer(4, "older"));
  EXPECT_TRUE(queue.answer(5, "first"));
  EXPECT_TRUE(queue.begin_query(6));
  EXPECT_FALSE(queue.answer(5, "first"));
  EXPECT_TRUE(queue.answer(6, "second"));
  EXPECT_EQ(early_answer + " " + late_answer, "first second");
  const WaitQueue::Waiter reader(queue, {.modes = files});
  EXPECT_FALSE(queue.begin_query(7));
}

}  // namespace
}  // namespace etcfs::cluster::locks
