#include "cluster/sharing/sharing.h"

#include <gtest/gtest.h>

#include <functional>
#include <vector>

namespace etcfs::cluster {
namespace {

constexpr SharingTuning kTuning;
const SharingPolicy kPolicy(kTuning);
constexpr Time kBegin{100s};
constexpr Family kShared{7}, kPartner{8};
constexpr Latencies kUsualLatencies{3ms, 200us};

void in_virtual_time(const std::function<void(Sharing&)>& body) {
  rt::Options options;
  options.simulated = true;
  rt::Runtime runtime(options);
  rt::Group group(runtime, "test");
  group.spawn([&] {
    Sharing sharing;
    rt::sleep_for(100s);
    body(sharing);
    runtime.stop();
  });
  runtime.run();
}

// A second of runs. Each has one change among four requests, and waits once.
Sharer paced(Nanos pause, Nanos wait, unsigned changes_per_run = 1) {
  FamilyHistory h;
  Time now = kBegin;
  double changes = 0;
  while (now < kBegin + 1s) {
    now += pause;
    for (unsigned request = 0; request < 4 * changes_per_run; ++request) {
      const Use use = request % 4 == 0 ? Use::kChange : Use::kRead;
      h.begin_operation(kTuning, use, now);
      if (request == 0) h.note_wait(now, now + wait);
      now += 30us + (request == 0 ? wait : Nanos{0});
      h.end_operation(kTuning, use, now);
    }
    changes += changes_per_run;
  }
  return {h.usage_at(kTuning, Nanos{0}, now), changes};
}

TEST(Streak, IsBusyAfterALongRunAndSurvivesAFewPauses) {
  Streak streak;
  Time now = kBegin;
  const auto run = [&](unsigned requests) {
    now += kTuning.pause + 1us;
    for (unsigned i = 0; i < requests; ++i) {
      EXPECT_EQ(streak.begin(kTuning, now) > Nanos{0}, i == 0);
      streak.end(now += 1s);  // a wait is no pause
    }
    return streak.is_busy(kTuning);
  };
  for (int i = 0; i < 10; ++i) EXPECT_FALSE(run(kTuning.busy_requests));
  EXPECT_TRUE(run(10 * kTuning.busy_requests));
  for (int i = 0; i < 3; ++i) EXPECT_TRUE(run(1));
  EXPECT_FALSE(run(1));
}

TEST(FamilyHistory, DividesTheTimeIntoWorkWaitsAndPauses) {
  const Usage usage = paced(20ms, 10ms).usage;
  EXPECT_NEAR(usage.paused / usage.time, 2.0 / 3, 0.03);
  EXPECT_NEAR(usage.waited / usage.time, 1.0 / 3, 0.03);
  EXPECT_NEAR(usage.requests / usage.runs, 4, 0.7);
  EXPECT_NEAR(usage.changes / usage.runs, 1, 0.2);
  EXPECT_LT(usage.after_idling(kTuning, 2s).requests, usage.requests / 100);
}

TEST(FamilyHistory, ForgetsTheWorkBeforeAnUnusuallyLongPause) {
  FamilyHistory h;
  h.begin_operation(kTuning, Use::kChange, kBegin);
  h.note_wait(kBegin, kBegin + 50ms);
  h.end_operation(kTuning, Use::kChange, kBegin + 50ms);
  h.begin_operation(kTuning, Use::kRead, kBegin + 1s);
  EXPECT_EQ(h.usage.waited + h.usage.changes, 0);
  EXPECT_EQ(h.usage.time, 0);
}

TEST(FamilyHistory, WaitsDuringAChangeOfTheModeDoNotCount) {
  FamilyHistory h;
  h.begin_operation(kTuning, Use::kChange, kBegin);
  h.begin_switch(kTuning, /*to_served=*/true, kBegin);
  h.end_switch(kBegin + 50ms);
  h.note_wait(kBegin, kBegin + 60ms);
  h.end_operation(kTuning, Use::kChange, kBegin + 61ms);
  const Usage usage = h.usage_at(kTuning, Nanos{0}, kBegin + 61ms);
  EXPECT_EQ(usage.waited, 0);
  EXPECT_NEAR(usage.time, 0.001, 0.0002);
}

TEST(Backoff, DoublesUpToItsLimitAndStartsOverAfterASuccess) {
  Backoff backoff;
  Time now = kBegin;
  for (const Nanos pause : {1s, 2s, 4s, 8s, 16s, 32s, 64s, 64s}) {
    backoff.fail(kTuning, 1s, now);
    backoff.fail(kTuning, 1s, now + 1ms);  // the same failure
    EXPECT_EQ(backoff.until, now + pause);
    now = backoff.until;
    EXPECT_FALSE(backoff.holds_back(now));
  }
  backoff.fail(kTuning, 1s, now + 300s);
  EXPECT_EQ(backoff.pause, 1s);
}

TEST(SharingPolicy, ServesPacedNodesAndLeavesTheLockToBursts) {
  const auto serves = [](const Sharer& each) {
    return kPolicy.should_serve(std::vector(4, each), kUsualLatencies, 2s);
  };
  EXPECT_TRUE(serves(paced(20ms, 20ms)));
  EXPECT_FALSE(serves(paced(20ms, 2ms)));         // less than a forwarded change takes
  EXPECT_FALSE(serves(paced(20ms, 100ms, 200)));  // one wait covers many changes
}

TEST(SharingPolicy, BurstsTakeTurnsUntilThoseAreMeasured) {
  Sharer burst = paced(20ms, 800ms, 200);
  burst.usage.other_speed = 2;
  EXPECT_FALSE(kPolicy.should_serve(std::vector(4, burst), kUsualLatencies, 300ms));
  EXPECT_TRUE(kPolicy.should_serve(std::vector(4, burst), kUsualLatencies, 2s));
  EXPECT_TRUE(kPolicy.should_serve(std::vector(4, paced(20ms, 20ms)), kUsualLatencies, 300ms));
}

TEST(SharingPolicy, BurstsThatWorkOrSyncBetweenRequestsAreServedAtOnce) {
  const auto serves = [](const Usage& each) {
    return kPolicy.should_serve(std::vector(2, Sharer{each}), kUsualLatencies, 300ms);
  };
  Usage working{.time = 0.4, .waited = 0.3, .runs = 1, .requests = 100, .exclusive = 50};
  EXPECT_TRUE(serves(working));
  working.requests = 1000;
  EXPECT_FALSE(serves(working));
  // The time omits that of the syncs.
  Usage syncing{.time = 0.1, .waited = 0.09, .runs = 1, .requests = 40, .exclusive = 40};
  EXPECT_FALSE(serves(syncing));
  syncing.syncs = syncing.commits = 40;
  EXPECT_TRUE(serves(syncing));
}

TEST(SharingPolicy, NeitherOneLongWaitNorABusyReaderGetsAService) {
  const Sharer waiting = paced(20ms, 20ms), undisturbed = paced(20ms, Nanos{0});
  EXPECT_FALSE(
      kPolicy.should_serve(std::vector{undisturbed, paced(20ms, 200ms)}, kUsualLatencies, 2s));
  Sharer reader = waiting;
  reader.usage.requests *= 100;
  reader.usage.exclusive = 0;
  const std::vector nodes{waiting, waiting, reader};
  EXPECT_FALSE(kPolicy.should_serve(nodes, kUsualLatencies, 2s));
  EXPECT_GT(kPolicy.gain_of_moving(nodes, kUsualLatencies, 1s), 1);
}

TEST(SharingPolicy, EndsAServiceForBurstsOnly) {
  const auto gain = [](const Sharer& each, Nanos age) {
    return kPolicy.gain_of_moving(std::vector(4, each), kUsualLatencies, age);
  };
  EXPECT_LT(gain(paced(20ms, 4ms), 60s), 0);
  const Sharer burst = paced(20ms, 800ms, 200);
  EXPECT_GT(gain(burst, 100ms), 0);
  EXPECT_EQ(gain(burst, 0s), 0);
}

TEST(SharingPolicy, AMeasurementOfTheOtherModeOverridesTheEstimate) {
  Sharer burst = paced(20ms, 800ms, 200), light = paced(20ms, 20ms);
  burst.usage.other_speed = light.usage.other_speed = 0.9;
  EXPECT_LT(kPolicy.gain_of_moving(std::vector(4, burst), kUsualLatencies, 1s), 0);
  EXPECT_FALSE(kPolicy.should_serve(std::vector(4, light), kUsualLatencies, 2s));
  burst.conflicts = 0;  // the other nodes have left
  EXPECT_GT(kPolicy.gain_of_moving(std::vector(4, burst), kUsualLatencies, 1s), 0);
}

TEST(ModeCosts, ComparesTheSameWorkInBothModesForAWhile) {
  ModeCosts costs;
  const auto work = [&](Nanos request, Nanos gap, int steps) {
    for (; steps > 0; --steps) {
      costs.note_gap(kTuning, gap);
      costs.note_request(kTuning, request, 1);
    }
    return costs.other_speed(kTuning, Nanos{0}, kBegin);
  };
  EXPECT_EQ(work(8ms, 2ms, 200), 0);
  costs.note_switch(kTuning, kBegin);
  EXPECT_EQ(work(3ms, 2ms, 10), 1);
  EXPECT_NEAR(work(3ms, 2ms, 200), 0.5, 0.01);
  EXPECT_EQ(costs.other_speed(kTuning, Nanos{0}, kBegin + 60s), 0);
  EXPECT_EQ(work(3ms, 20us, 200), 0);
}

TEST(SharingPolicy, AsksNobodyAfterOneHandoffOrDuringABackoff) {
  FamilyHistory h;
  h.note_handoff(kTuning, {}, kBegin);
  EXPECT_FALSE(kPolicy.should_ask(h, 1, 4, kBegin));
  EXPECT_TRUE(kPolicy.should_ask(h, 2, 4, kBegin));
  h.note_handoff(kTuning, {}, kBegin + 1s);
  EXPECT_FALSE(kPolicy.should_ask(h, 1, 4, kBegin + 1s));  // this node has not used the family
  h.usage.requests = 1;
  EXPECT_TRUE(kPolicy.should_ask(h, 1, 4, kBegin + 1s));
  kPolicy.back_off(h, /*for_speed=*/false, kUsualLatencies, kBegin + 1s);
  EXPECT_FALSE(kPolicy.should_ask(h, 2, 4, kBegin + 1999ms));
  EXPECT_TRUE(kPolicy.should_ask(h, 2, 4, kBegin + 2s));
}

TEST(SharingPolicy, ThreeDifferentFileRequestsAreASpread) {
  FamilyHistory h;
  const auto spreads = [&](std::uint32_t index, Nanos at) {
    h.note_handoff(kTuning, FileModes::one(index, LockMode::kExclusive), kBegin + at);
    return kPolicy.is_spreading(h);
  };
  for (const std::uint32_t index : {1U, 1U, 2U}) EXPECT_FALSE(spreads(index, 0s));
  EXPECT_TRUE(spreads(3, 3s));
  EXPECT_FALSE(spreads(4, 7s));
}

TEST(SharingPolicy, ContentionLastsWhileHandoffsFollowEachOther) {
  FamilyHistory h;
  h.note_handoff(kTuning, {}, kBegin);
  EXPECT_FALSE(kPolicy.is_contended(h, kBegin));
  h.note_handoff(kTuning, {}, kBegin + 1s);
  EXPECT_TRUE(kPolicy.is_contended(h, kBegin + 4s));
  EXPECT_EQ(kPolicy.age_of_contention(h, kBegin + 4s), 4s);
  EXPECT_FALSE(kPolicy.is_contended(h, kBegin + 5s));
  EXPECT_EQ(kPolicy.age_of_contention(h, kBegin + 5s), 0s);
}

TEST(SharingPolicy, NamesAreContendedUnlessABusyNodeHasQuietHoldings) {
  FamilyHistory h;
  const Holding busy{kBegin, 16}, idle{kBegin, 15};
  const auto lose = [&](Nanos undisturbed) { h.note_directory_lost(kTuning, undisturbed, kBegin); };
  lose(1ms);
  EXPECT_FALSE(kPolicy.are_names_contended(h, idle, kBegin));
  lose(1ms);
  EXPECT_TRUE(kPolicy.are_names_contended(h, busy, kBegin + 49ms));
  EXPECT_FALSE(kPolicy.are_names_contended(h, busy, kBegin + 50ms));
  lose(50ms);
  EXPECT_TRUE(kPolicy.are_names_contended(h, idle, kBegin));
  for (int i = 0; i < 4; ++i) {
    EXPECT_FALSE(kPolicy.are_names_contended(h, busy, kBegin));
    lose(1ms);
  }
  EXPECT_TRUE(kPolicy.are_names_contended(h, busy, kBegin));
  EXPECT_FALSE(kPolicy.are_names_contended(h, idle, kBegin + 4s));
}

TEST(Sharing, KeepsAHistoryOnlyWhileOtherNodesUseTheFamily) {
  in_virtual_time([](Sharing& sharing) {
    { const Sharing::Operation alone(sharing, kShared, {}, Use::kChange); }
    EXPECT_EQ(sharing.find(kShared), nullptr);
    sharing.note_shared(kShared);
    sharing.note_shared(kPartner).interrupted_loads = 2;
    rt::sleep_for(30s);
    sharing.expire();
    EXPECT_EQ(sharing.find(kShared), nullptr);
    EXPECT_NE(sharing.find(kPartner), nullptr);
    rt::sleep_for(kTuning.longest_backoff);
    sharing.expire();
    EXPECT_EQ(sharing.find(kPartner), nullptr);
  });
}

TEST(Sharing, TheDirectoriesOfARenameShareTheirUsageForAWhile) {
  in_virtual_time([](Sharing& sharing) {
    sharing.note_shared(kShared);
    const Usage& partner = sharing.note_shared(kPartner).usage;
    const auto change = [&](Family other) {
      const Sharing::Operation operation(sharing, kShared, other, Use::kChange);
    };
    change(kPartner);
    change({});
    EXPECT_EQ(partner.changes, 2);
    rt::sleep_for(kTuning.recent);
    change({});
    EXPECT_EQ(partner.changes, 2);
  });
}

TEST(Sharing, TheRenameLockIsNoDirectorysPartner) {
  in_virtual_time([](Sharing& sharing) {
    const Usage& renames = sharing.note_shared(kRenameFamily).usage;
    const Usage& usage = sharing.note_shared(kShared).usage;
    {
      const Sharing::Operation operation(sharing, kShared, {}, Use::kChange);
      const Time begin = rt::now();
      rt::sleep_for(1ms);
      sharing.note_wait(kShared, begin);
    }
    EXPECT_EQ(usage.paired, 0);
    EXPECT_EQ(renames.changes, 0);
    EXPECT_EQ(renames.waited, 0);
  });
}

bool moves_whole_after(int reads_per_change, Nanos pause, bool foreign) {
  Sharing sharing;
  for (int change = 0; change < 10; ++change) {
    rt::sleep_for(pause);
    sharing.note_contended_change(kShared);
    if (foreign) sharing.note_foreign_file(kShared);
    for (int i = 0; i <= reads_per_change; ++i) {
      const Sharing::Operation operation(sharing, kShared, {}, i == 0 ? Use::kChange : Use::kRead);
    }
  }
  LockNeed need{kShared, {LockMode::kNone, FileModes::one(1, LockMode::kShared)}};
  sharing.complete(need, {});
  EXPECT_EQ(need.modes.names == LockMode::kExclusive, sharing.moves_whole(kShared));
  return sharing.moves_whole(kShared);
}

TEST(Sharing, FilesMoveOnlyWithFrequentChangesWithoutPauses) {
  in_virtual_time([](Sharing&) {
    EXPECT_TRUE(moves_whole_after(20, 1ms, true));
    EXPECT_FALSE(moves_whole_after(20, 1ms, false));
    EXPECT_FALSE(moves_whole_after(20, 5ms, true));
    EXPECT_FALSE(moves_whole_after(1000, 1ms, true));
  });
}

TEST(Sharing, WidensRequestsOnlyWhileTheNodeMakesChanges) {
  in_virtual_time([](Sharing& sharing) {
    constexpr LockMode kRead = LockMode::kShared, kWrite = LockMode::kExclusive;
    EXPECT_EQ(sharing.widen(kShared, kRead), (LockModes{kRead, {}}));
    sharing.note_contended_change(kShared);
    sharing.note_directory_released(kShared, 10);
    sharing.note_directory_granted(kShared);
    sharing.note_foreign_lookup(Ino(kShared, 9));
    EXPECT_EQ(sharing.widen(kShared, kRead), (LockModes{kWrite, {}}));
    sharing.note_foreign_lookup(Ino(kShared, 10));
    EXPECT_EQ(sharing.widen(kShared, kRead), (LockModes{kWrite, FileModes::range(10, 25, kRead)}));
    sharing.note_directory_granted(kShared);
    EXPECT_EQ(sharing.widen(kShared, kRead), (LockModes{kRead, {}}));
    sharing.note_contended_change(kShared);
    rt::sleep_for(kTuning.memory);
    EXPECT_EQ(sharing.widen(kShared, kRead), (LockModes{kRead, {}}));
  });
}

}  // namespace
}  // namespace etcfs::cluster
