#include "cluster/locks/handoff_policy.h"

#include <gtest/gtest.h>

namespace etcfs::cluster::locks {
namespace {

constexpr auto kX = LockMode::kExclusive;
constexpr auto kS = LockMode::kShared;
constexpr auto kNo = LockMode::kNone;
const HolderId kMe{"a", Epoch{1}}, kB{"b", Epoch{1}}, kC{"c", Epoch{1}}, kD{"d", Epoch{1}};
const HolderId kDead{"z", Epoch{1}};
const Holders kHolders(kMe, [](const HolderId& id) { return id != kDead; });
constexpr Time kStart{100s};

Request request(const LockModes& modes, std::int64_t arrived) {
  return {modes, static_cast<Serial>(arrived), Revision{arrived}, Revision{arrived}};
}

LockModes sole_grant(const LockModes& held, const LockModes& keep, const Requests& requests) {
  const auto grants = plan_grants(held, keep, requests, kHolders);
  EXPECT_EQ(grants.size(), 1u);
  return grants.at(0).modes;
}

TEST(LockAdmission, OnlyLiveConflictingRecordsBlock) {
  FamilyView view;
  view.records[{kDead}] = {{kX, kX}};
  view.records[{kB}] = {{kS, kX}};
  EXPECT_TRUE(admit(view, kHolders, {}, {kS, kNo}, {}).admitted);
  const Admission shared_holder = admit(view, kHolders, {}, {kX, kNo}, {});
  EXPECT_FALSE(shared_holder.admitted || shared_holder.grant_expected);
  const Admission exclusive_holder = admit(view, kHolders, {}, {kNo, kS}, {});
  EXPECT_FALSE(exclusive_holder.admitted);
  EXPECT_TRUE(exclusive_holder.grant_expected);
}

TEST(LockAdmission, OlderRequestsGoFirstUnlessSkipped) {
  const LockModes all{kX, kX};
  FamilyView view{.requests = {{kB, request(all, 5)},
                               {kC, request(all, 6)},
                               {kMe, request(all, 7)},
                               {kD, request(all, 8)}}};
  const QueuePosition b{kB, Revision{5}}, c{kC, Revision{6}};
  EXPECT_FALSE(admit(view, kHolders, {}, all, {}).admitted);
  EXPECT_EQ(admit(view, kHolders, {}, all, {}).behind, b);
  EXPECT_EQ(admit(view, kHolders, {}, all, {b}).behind, c);
  EXPECT_TRUE(admit(view, kHolders, {}, all, {b, c}).admitted);
  view.records[{kMe}] = {all};  // a claim whose reply was lost
  EXPECT_TRUE(admit(view, kHolders, {}, all, {}).admitted);
}

TEST(LockAdmission, DirectoryHolderAddsFilesBeforeItsWaiters) {
  const LockModes file{kNo, FileModes::one(7, kX)};
  FamilyView view{.requests = {{kB, request({kX, kNo}, 5)}}};
  EXPECT_TRUE(admit(view, kHolders, {kX, kNo}, file, {}).admitted);
  EXPECT_FALSE(admit(view, kHolders, {kS, kNo}, file, {}).admitted);
  view.requests[kB].modes.files = file.files;
  EXPECT_FALSE(admit(view, kHolders, {kX, kNo}, file, {}).admitted);
}

TEST(LockAdmission, WideningIgnoresRequestsThatWaitForTheDirectory) {
  FamilyView view;
  view.records[{kC}] = {{kNo, FileModes::range(1, 9, kX)}};
  view.requests[kB] = request({kX, FileModes::one(20, kX)}, 10);
  const LockModes directory = widen(view, kHolders, {kX, kNo}, kX, kX);
  EXPECT_EQ(directory.files.at(20), kX);
  EXPECT_EQ(directory.files.at(9), kNo);
  const LockModes files_only = widen(view, kHolders, {kNo, FileModes::one(30, kX)}, kNo, kX);
  EXPECT_EQ(files_only.files.at(20), kNo);
  EXPECT_EQ(files_only.files.at(21), kX);
}

TEST(LockHandoff, RequestingHolderYieldsOnlyToOlderRequests) {
  const Requests requests{{kB, request({kNo, kS}, 5)},
                          {kMe, request({kX, kNo}, 6)},
                          {kC, request({kX, kNo}, 7)},
                          {kDead, request({kX, kX}, 1)}};
  EXPECT_EQ(max_keep({kS, kX}, requests, kHolders, true), (LockModes{kS, kS}));
  EXPECT_EQ(max_keep({kS, kX}, requests, kHolders, false), (LockModes{kNo, kS}));
}

TEST(LockHandoff, NodeThatWaitsForTheDirectoryPassesFilesToItsHolder) {
  const LockModes file{kNo, FileModes::one(7, kX)};
  Requests requests{
      {kC, request({kX, kNo}, 5)}, {kMe, request({kX, kNo}, 6)}, {kB, request(file, 7)}};
  EXPECT_EQ(max_keep(file, requests, kHolders, true), LockModes{});
  EXPECT_EQ(plan_grants(file, {}, requests, kHolders).at(0).receiver, kB);
  requests[kB].modes.names = kX;
  EXPECT_EQ(max_keep(file, requests, kHolders, true), file);
  EXPECT_TRUE(plan_grants(file, {}, requests, kHolders, true).empty());
}

TEST(LockHandoff, DemandCountsOnlyConflictingRequests) {
  const Requests requests{{kB, request({kNo, kS}, 5)}, {kC, request({kX, kNo}, 7)}};
  EXPECT_EQ(demand_on({kX, kX}, requests, kHolders).modes, (LockModes{kX, kS}));
  EXPECT_FALSE(demand_on({kX, kX}, requests, kHolders).directory_writers_only);
  EXPECT_TRUE(demand_on({kX, kS}, requests, kHolders).directory_writers_only);
  EXPECT_FALSE(demand_on({kX, kS}, {}, kHolders).directory_writers_only);
}

TEST(LockHandoff, GrantsStopAtTheFirstRequestThatMustWait) {
  Requests requests{
      {kD, request({kS, kNo}, 5)}, {kC, request({kX, kNo}, 6)}, {kB, request({kS, kNo}, 7)}};
  const auto receivers = [&](const LockModes& held) {
    std::string names;
    for (const Grant& grant : plan_grants(held, {}, requests, kHolders))
      names += grant.receiver.node;
    return names;
  };
  EXPECT_EQ(receivers({kX, kNo}), "d");
  requests.erase(kC);
  EXPECT_EQ(receivers({kX, kNo}), "db");
  EXPECT_EQ(receivers({kS, kNo}), "");
  for (int i = 0; i < 10; ++i) requests[{std::to_string(i), Epoch{1}}] = request({kS, kNo}, 10 + i);
  EXPECT_EQ(receivers({kX, kNo}), "db012345");
}

TEST(LockHandoff, SharedHolderMakesOneGuardedGrant) {
  const Requests requests{{kB, request({kX, kNo}, 5)}, {kC, request({kNo, kS}, 6)}};
  const auto grants = plan_grants({kS, kX}, {}, requests, kHolders, true);
  ASSERT_EQ(grants.size(), 1u);
  EXPECT_TRUE(grants[0].receiver == kB && grants[0].guarded);
  EXPECT_FALSE(plan_grants({kX, kX}, {}, requests, kHolders, true).at(0).guarded);
  EXPECT_TRUE(plan_grants({kS, kX}, {kS, kNo}, requests, kHolders, true).empty());
  EXPECT_EQ(plan_grants({kNo, kX}, {}, requests, kHolders, true).at(0).receiver, kC);
}

TEST(LockHandoff, UnallocatedIndicesFollowTheDirectory) {
  const LockModes held{kX, FileModes::range(5, kMaxIndex, kX)};
  const Requests requests{{kB, request({kX, kNo}, 10)},
                          {kC, request({kX, FileModes::one(200, kX)}, 11)},
                          {kDead, request({kNo, kX}, 9)}};
  EXPECT_EQ(sole_grant(held, {kNo, FileModes::range(5, 99, kX)}, requests),
            (LockModes{kX, FileModes::range(100, kMaxIndex, kX)}));
}

TEST(LockHandoff, FilesRequestedWithoutTheDirectoryAreLeftFree) {
  const FileModes kept_and_released = merge(FileModes::one(5, kX), FileModes::one(200, kX));
  const Requests requests{{kB, request({kX, kNo}, 10)},
                          {kC, request({kNo, kept_and_released}, 11)}};
  EXPECT_EQ(sole_grant({kX, kX}, {kNo, FileModes::range(5, 99, kX)}, requests).files,
            FileModes::of({{0, 4, kX}, {100, 199, kX}, {201, kMaxIndex, kX}}));
}

TEST(LockHandoff, OnlyExclusivelyHeldFilesAreGranted) {
  const LockModes held{kX, FileModes::of({{0, 9, kS}, {20, 29, kX}})};
  const Requests requests{{kB, request({kS, kNo}, 10)}, {kC, request({kX, kNo}, 11)}};
  EXPECT_EQ(sole_grant(held, {kS, FileModes::range(0, 9, kS)}, requests).files,
            FileModes::range(20, 29, kS));
}

TEST(LockTurn, AwaitedTurnLastsTwiceItsCostWithinTheLimits) {
  Turn turn;
  for (const auto& [cost, length] : {std::pair{1ms, 40ms}, {30ms, 60ms}, {500ms, 200ms}}) {
    turn.begin(Turn::Phase::kAwaited, cost, kStart);
    EXPECT_EQ(turn.end({}, {}, 0), kStart + length);
  }
  EXPECT_TRUE(turn.stop_awaiting());
  EXPECT_EQ(turn.end({}, {}, 0), kStart);
}

TEST(LockTurn, UsedTurnEndsWhenIdleOrAtItsLength) {
  const Demand writers{.directory_writers_only = true};
  Turn turn;
  turn.begin(Turn::Phase::kAwaited, 1ms, kStart);
  turn.note_served(kStart + 5ms);
  EXPECT_FALSE(turn.stop_awaiting());
  EXPECT_EQ(turn.end({}, writers, 0), kStart + 6ms);
  for (int i = 1; i < 32; ++i) turn.note_served(kStart + 10ms);
  EXPECT_EQ(turn.end({}, {}, 0), kStart + 11ms);
  EXPECT_EQ(turn.end({}, writers, 0), kStart + 16ms);
  turn.note_served(kStart + 1s);
  EXPECT_EQ(turn.end({}, {}, 0), kStart + 45ms);
  EXPECT_EQ(turn.end({}, writers, 0), kStart + 105ms);
  for (const auto& [waiters, length] : {std::pair{5U, 50ms}, {100U, 20ms}})
    EXPECT_EQ(turn.end({}, {{}, true, waiters}, 0), kStart + 5ms + length);
  for (const auto& [age, length] : {std::pair{0ms, 8ms}, {300ms, 50ms}, {9000ms, 100ms}})
    EXPECT_EQ(turn.end({}, {{}, true, 1, age}, 0), kStart + 5ms + length);
}

TEST(LockTurn, SteadyWriterIsNotIdleAfterItsFirstOperation) {
  const Demand writers{.directory_writers_only = true};
  Turn turn;
  turn.begin(Turn::Phase::kAwaited, 1ms, kStart);
  turn.note_served(kStart);
  EXPECT_EQ(turn.end({}, writers, 0, Pace::kSteady), kStart + 6ms);
  turn.note_in_request(kStart + 20ms);
  EXPECT_EQ(turn.end({}, writers, 0, Pace::kInRequest), kStart + 26ms);
}

TEST(LockTurn, StreamGrowsWithTheCostOfAHandoffAndThePeersTurn) {
  const auto end = [](Nanos cost, Nanos absence, Nanos last_served, std::size_t waiters = 1) {
    Turn turn;
    turn.begin(Turn::Phase::kAwaited, 1ms, kStart);
    turn.note_served(kStart);
    turn.note_served(kStart + last_served);
    const Demand demand{.waiters = waiters, .previous = {kStart - absence, cost}};
    return turn.end({}, demand, 0, Pace::kSteady) - kStart;
  };
  EXPECT_EQ(end(3ms, 1s, 0ms), 5ms);
  EXPECT_EQ(end(50ms, 1s, 0ms), 6ms);
  EXPECT_EQ(end(1ms, 1s, 1s), 40ms);
  EXPECT_EQ(end(10ms, 1s, 1s), 96ms);
  EXPECT_EQ(end(50ms, 1s, 1s), 200ms);
  EXPECT_EQ(end(50ms, 1s, 1s, 5), 50ms);
  EXPECT_EQ(end(50ms, 30ms, 1s), 60ms);
  EXPECT_EQ(end(50ms, 3ms, 1s), 40ms);
}

TEST(LockTurn, SetbacksDoubleTheMaximumUntilTheReservationsEnd) {
  Turn turn;
  turn.begin(Turn::Phase::kUnused, 1ms, kStart);
  turn.reserve(Turn::Purpose::kOperation, 3);
  turn.reserve(Turn::Purpose::kOperation);
  EXPECT_EQ(turn.end({}, {}, 0), kStart + 1600ms);
  turn.unreserve(Turn::Purpose::kOperation);
  turn.unreserve(Turn::Purpose::kOperation);
  turn.reserve(Turn::Purpose::kOperation);
  EXPECT_EQ(turn.end({}, {}, 0), kStart + 200ms);
}

TEST(LockTurn, InterruptedLoadsExceedTheMaximum) {
  Turn turn;
  turn.begin(Turn::Phase::kUnused, 1ms, kStart);
  turn.reserve(Turn::Purpose::kOperation);
  turn.reserve(Turn::Purpose::kDirectoryLoad);
  EXPECT_EQ(turn.end({}, {}, 2), kStart + 800ms);
  EXPECT_EQ(turn.end({}, {}, 99), kStart + 64 * 200ms);
  turn.unreserve(Turn::Purpose::kDirectoryLoad);
  EXPECT_EQ(turn.end({}, {}, 2), kStart + 200ms);
}

}  // namespace
}  // namespace etcfs::cluster::locks
