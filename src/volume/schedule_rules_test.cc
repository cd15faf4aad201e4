#include "volume/schedule_rules.h"

#include <gtest/gtest.h>

#include "meta/schema/volumes.h"

namespace etcfs::volume {
namespace {

constexpr std::uint64_t kMonday = 498'888;  // 2026-11-30T00Z

// Follows a schedule as the daemon does.
struct ScheduledVolume {
  void tick(std::uint64_t hour) {
    if (is_snapshot_due(schedule, snapshots, hour)) snapshots[SnapshotId{next--}] = {hour};
    for (const SnapshotId id : expired_snapshots(schedule, snapshots)) snapshots.erase(id);
  }
  void run(std::uint64_t first, std::uint64_t last) {
    for (std::uint64_t hour = first; hour <= last; ++hour) tick(kMonday + hour);
  }
  std::vector<std::uint64_t> hours() const {
    std::vector<std::uint64_t> all;
    for (const auto& [id, taken] : snapshots) all.insert(all.begin(), taken.hour - kMonday);
    return all;
  }

  meta::Schedule schedule;
  ScheduledSnapshots snapshots;
  std::uint64_t next = meta::kFirstSnapshot.v;
};
using Hours = std::vector<std::uint64_t>;

TEST(ScheduleRules, TheOtherCountsReturnWhenAScheduleResumes) {
  meta::Volume volume{.schedule = {24, 7, 4}};
  for (int times = 0; times < 2; ++times)
    change_schedule(volume, {.hourly = 0, .daily = 0, .weekly = 0});
  change_schedule(volume, {.hourly = 0});
  EXPECT_FALSE(volume.schedule.active());
  change_schedule(volume, {.hourly = 12, .weekly = 0});
  EXPECT_EQ(volume.schedule, (meta::Schedule{12, 7, 0}));
  change_schedule(volume, {.hourly = 0, .daily = 0});
  change_schedule(volume, {.weekly = 1});
  EXPECT_EQ(volume.schedule, (meta::Schedule{0, 0, 1}));
}

TEST(ScheduleRules, TheNameIsTheHourInUtc) {
  EXPECT_EQ(scheduled_name(kMonday + 20), "auto-20261130T20Z");
  EXPECT_EQ(scheduled_name(kMonday + 24), "auto-20261201T00Z");
}

TEST(ScheduleRules, EachCountKeepsTheFirstSnapshotOfItsLastPeriods) {
  ScheduledVolume volume{{.hourly = 3, .daily = 2, .weekly = 3}};
  volume.run(5, 5);
  EXPECT_EQ(volume.hours(), Hours{5});
  volume.run(5, 400);
  EXPECT_EQ(volume.hours(), (Hours{5, 168, 336, 360, 384, 398, 399, 400}));
  volume.run(401, 504);
  EXPECT_EQ(volume.hours(), (Hours{168, 336, 480, 502, 503, 504}));
}

TEST(ScheduleRules, OnlyTheShortestPeriodTakesSnapshots) {
  ScheduledVolume volume{{.weekly = 9}};
  volume.run(100, 400);
  EXPECT_EQ(volume.hours(), (Hours{100, 168, 336}));
  EXPECT_EQ(volume.next, meta::kFirstSnapshot.v - 3);
}

TEST(ScheduleRules, AnOutageCostsOneSnapshot) {
  ScheduledVolume volume{{.hourly = 3}};
  volume.run(0, 5);
  volume.run(9000, 9000);
  EXPECT_EQ(volume.hours(), (Hours{4, 5, 9000}));
}

TEST(ScheduleRules, ASnapshotFromTheFutureNeitherBlocksOthersNorStays) {
  ScheduledVolume volume{{.hourly = 3}};
  volume.run(9000, 9000);
  volume.run(1, 2);
  EXPECT_EQ(volume.hours(), (Hours{9000, 1, 2}));
  volume.run(3, 3);
  EXPECT_EQ(volume.hours(), (Hours{1, 2, 3}));
}

TEST(ScheduleRules, AScheduleThatIsOffKeepsEverything) {
  ScheduledVolume volume{{.hourly = 2}};
  volume.run(0, 5);
  volume.schedule = {};
  volume.run(6, 9);
  EXPECT_EQ(volume.hours(), (Hours{4, 5}));
}

TEST(ScheduleRules, CarriedSnapshotsExpireByTheirHours) {
  // Replication has sent the newest one first, so it has the highest number.
  ScheduledSnapshots taken;
  for (const std::uint64_t id : {7U, 8U, 9U})
    add_if_scheduled(taken, SnapshotId{id}, {.scheduled_hour = 100 + id, .carried = true});
  add_if_scheduled(taken, SnapshotId{6}, {.carried = true});
  add_if_scheduled(taken, SnapshotId{5}, {.removed = true, .scheduled_hour = 200});
  EXPECT_EQ(expired_snapshots({.hourly = 2}, taken), std::vector{SnapshotId{7}});
}

TEST(SnapshotAge, FollowsTheNumbersUnlessOneWasCarried) {
  const meta::SnapshotInfo first{SnapshotId{9}, {.created = 30}};  // while the clock was wrong
  const meta::SnapshotInfo second{SnapshotId{8}, {.created = 20}};
  const meta::SnapshotInfo carried{SnapshotId{7}, {.created = 10, .carried = true}};
  EXPECT_TRUE(is_older(first, second));
  EXPECT_FALSE(is_older(second, first));
  EXPECT_TRUE(is_older(carried, second));
  EXPECT_FALSE(is_older(second, carried));

  std::vector all{second, first};
  sort_oldest_first(all);
  EXPECT_EQ(all.front().id, first.id);
  all.push_back(carried);
  sort_oldest_first(all);
  EXPECT_EQ(all.front().id, carried.id);
}

}  // namespace
}  // namespace etcfs::volume
