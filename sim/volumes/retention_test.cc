// Directed scenarios for holds, schedules and pin chains (models/holds.pml, models/pin_chains.pml).
// Monitor checks at every revision that no held object is removed, and that no snapshot's pins
// change.
#include <fmt/format.h>

#include "daemon/node.h"
#include "meta/schema/scrub.h"
#include "sim/volumes/scene.h"

namespace etcfs::sim {
namespace {

constexpr std::chrono::seconds kShortHour{10};

void play_with_short_hours(const std::function<void(Scene&)>& script) {
  scenario({.seed = 1,
            .device_bytes = 32 * kMiB,
            .configure = [](daemon::NodeConfig& config) { config.fs.schedule_hour = kShortHour; }},
           [&](Cluster& cluster) {
             Scene scene(cluster, 2, {});
             script(scene);
             scene.finish();
           });
}

std::uint64_t hour_now() {
  return static_cast<std::uint64_t>(rt::Runtime::current().wall_now().sec / kShortHour.count());
}

void sleep_until_hour(std::uint64_t hour, Nanos later = 3s) {
  while (hour_now() < hour) rt::sleep_for(50ms);
  rt::sleep_for(later);
}

std::vector<meta::SnapshotInfo> live_snapshots_of(Scene& s, bool with_space = false) {
  return s
      .query(s.a, {.operation = meta::ControlOperation::kListSnapshots,
                   .volume = s.volume.id,
                   .live_only = true,
                   .with_space = with_space})
      .snapshots;
}

// Oldest first, counted from `first`. A snapshot that the schedule has not made is -1.
using HourList = std::vector<std::int64_t>;
HourList hours_since(Scene& s, std::uint64_t first) {
  HourList hours;
  for (const meta::SnapshotInfo& snapshot : live_snapshots_of(s))
    hours.push_back(snapshot.record.scheduled_hour == 0
                        ? -1
                        : static_cast<std::int64_t>(snapshot.record.scheduled_hour - first));
  return hours;
}

// Returns the hour of the first snapshot.
std::uint64_t begin_schedule(Scene& s, std::uint32_t hourly) {
  sleep_until_hour(hour_now() + 1, 1s);
  s.ok(s.schedule(s.a, s.volume, hourly));
  return hour_now();
}

// --- Holds

TEST(Holds, AHoldBetweenTheCheckAndTheRemovalOfASnapshotWins) {
  play({}, [](Scene& s) {
    TestSnapshot& taken = s.snapshot(s.a, s.volume);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("snapname"));
    const auto removal = s.begin([&] { return s.remove(s.b, taken); });
    barrier.await(s);
    s.ok(s.hold(s.a, {}, taken.id, true));
    barrier.open();
    EXPECT_EQ(s.join(removal), EPERM);
    s.ok(s.verify(s.b, taken));
  });
}

TEST(Holds, AHeldVolumeOrSnapshotRefusesAForcedRemoval) {
  play({}, [](Scene& s) {
    TestSnapshot &older = s.snapshot(s.a, s.volume), &taken = s.snapshot(s.a, s.volume);
    for (const SnapshotId id : {SnapshotId{}, taken.id}) {
      s.ok(s.hold(s.a, s.volume.id, id, true));
      EXPECT_EQ(s.remove(s.b, s.volume, Scene::Snapshots::kRemove), EPERM);
      s.ok(s.verify(s.b, older));
      s.ok(s.hold(s.b, s.volume.id, id, false));
    }
    s.ok(s.hold(s.a, {}, taken.id, true));
    s.ok(s.remove(s.b, s.volume, Scene::Snapshots::kKeep));
    EXPECT_EQ(s.remove(s.b, taken), EPERM);
  });
}

TEST(Holds, AHoldAndAForcedRemovalNeverBothSucceed) {
  for (const bool of_snapshot : {false, true})
    for (const char* kind : {"job/change", "job/reclaim", "snapname"})
      play({}, [&](Scene& s) {
        const SnapshotId id = s.snapshot(s.a, s.volume).id;
        const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all(kind));
        const auto removal =
            s.begin([&] { return s.remove(s.b, s.volume, Scene::Snapshots::kRemove); });
        barrier.await(s);
        const auto hold = s.begin(
            [&] { return s.hold(s.a, s.volume.id, of_snapshot ? id : SnapshotId{}, true); });
        rt::sleep_for(1s);
        barrier.open();
        const bool hold_is_first = std::string_view(kind) == "job/change";
        EXPECT_EQ(s.join(removal), hold_is_first ? EPERM : 0) << kind;
        EXPECT_EQ(s.join(hold), hold_is_first ? 0 : ENOENT) << kind;
      });
}

TEST(Holds, AHoldThatWasDelayedAcrossAForcedRemovalFails) {
  for (const char* kind : {"job/reclaim", "snapname"})
    play({}, [kind](Scene& s) {
      const SnapshotId id = s.snapshot(s.a, s.volume).id;
      const Barrier late(s.a, Barrier::kBeforeWrite, s.all("snapshot"));
      const auto hold = s.begin([&] { return s.hold(s.a, {}, id, true); });
      late.await(s);
      const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all(kind));
      const auto removal =
          s.begin([&] { return s.remove(s.b, s.volume, Scene::Snapshots::kRemove); });
      barrier.await(s);
      late.open();
      rt::sleep_for(500ms);
      barrier.open();
      EXPECT_EQ(std::pair(s.join(removal), s.join(hold)), std::pair(0, ENOENT)) << kind;
    });
}

TEST(Holds, AHoldThatBeganBeforeARollbackDoesNotPassALaterRemoval) {
  play({}, [](Scene& s) {
    const SnapshotId id = s.snapshot(s.a, s.volume).id;
    const Barrier read(s.a, Barrier::kAfterRead, s.all("lineage"));
    const auto hold = s.begin([&] { return s.hold(s.a, {}, id, true); });
    read.await(s);
    s.query(s.b, {.operation = meta::ControlOperation::kRollbackVolume,
                  .volume = s.volume.id,
                  .snapshot = id,
                  .discard = true});
    s.settle();
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("job/reclaim"));
    const auto removal =
        s.begin([&] { return s.remove(s.b, s.volume, Scene::Snapshots::kRemove); });
    barrier.await(s);
    read.open();
    rt::sleep_for(500ms);
    barrier.open();
    EXPECT_EQ(std::pair(s.join(removal), s.join(hold)), std::pair(0, ENOENT));
  });
}

// Replication does that.
TEST(Holds, ASnapshotThatIsCreatedWithAHoldRefusesAForcedRemovalMeanwhile) {
  play({}, [](Scene& s) {
    using Operation = meta::ControlOperation;
    const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("snapname"));
    meta::SnapshotInfo sent;
    const auto creation = s.begin([&] {
      const meta::ControlRequest request{.operation = Operation::kBeginSending,
                                         .name = "replica-sent",
                                         .volume = s.volume.id,
                                         .replica = meta::ReplicaMark{.link = 1, .id = 1}};
      sent = s.query(s.a, request).snapshots.at(0);
      return 0;
    });
    barrier.await(s);
    const auto removal =
        s.begin([&] { return s.remove(s.b, s.volume, Scene::Snapshots::kRemove); });
    rt::sleep_for(1s);
    barrier.open();
    EXPECT_EQ(std::pair(s.join(creation), s.join(removal)), std::pair(0, EPERM));
    s.ok(s.verify(s.a, s.volume));
    for (const std::string& tag : sent.record.holds)
      s.query(s.a, {.operation = Operation::kReleaseHold, .snapshot = sent.id, .hold = tag});
  });
}

TEST(Holds, AReleaseWhoseReplyIsLostSucceeds) {
  play({}, [](Scene& s) {
    for (const SnapshotId id : {SnapshotId{}, s.snapshot(s.a, s.volume).id}) {
      s.ok(s.hold(s.a, s.volume.id, id, true));
      bool lost = false;
      s.b.before_write = [&](const meta::Txn& txn) {
        if (changes(txn, s.all(id == SnapshotId{} ? "volume" : "snapshot")) &&
            !std::exchange(lost, true))
          s.b.kv().fail_txn(1, SimFault::kLoseReply);
      };
      EXPECT_EQ(s.hold(s.b, s.volume.id, id, false), 0);
      s.b.before_write = {};
      EXPECT_EQ(s.hold(s.b, s.volume.id, id, false), ENOENT);
    }
  });
}

// --- Schedules

TEST(Schedules, KeepWhatMayHaveTheLastReadableVersionOfAFile) {
  play_with_short_hours([](Scene& s) {
    const auto complete_pass = [&s](std::optional<Ino> damaged) {
      const meta::Keys& keys = s.cluster().keys();
      meta::ScrubState state =
          meta::scrub_state_of(*s.cluster().etcd().range({meta::scrub_key(keys)}, {}));
      state.last_data = {.completed_ms = meta::scrub_clock_ms(),
                         .read_data = true,
                         .damaged_files = damaged ? 1U : 0U};
      if (damaged)
        state.last_data->findings = {
            {std::string(meta::kChecksumError), keys.inode(*damaged), "", *damaged}};
      ++state.nonce;
      ASSERT_TRUE(s.b.run("store the findings", [&](fs::Filesystem&) -> Result<void> {
        ETCFS_CHECK(meta::store_scrub_state(s.b.kv(), keys, state, {}, rt::now() + 1s));
        return {};
      }));
    };
    const std::uint64_t first = begin_schedule(s, 1);
    complete_pass(Ino(s.volume.id, 1));
    sleep_until_hour(first + 3);
    EXPECT_EQ(hours_since(s, first), (HourList{0, 3}));
    complete_pass(Ino(kRootFamily, 1));  // outside the volume
    sleep_until_hour(first + 4);
    EXPECT_EQ(hours_since(s, first), (HourList{4}));
  });
}

TEST(Schedules, TwoNodesTakeOneSnapshotAnHourAndRemoveOnlyThose) {
  play_with_short_hours([](Scene& s) {
    s.snapshot(s.b, s.volume);
    const std::uint64_t first = begin_schedule(s, 2);
    EXPECT_EQ(hours_since(s, first), (HourList{-1, 0}));
    const SnapshotId held = live_snapshots_of(s).at(1).id;
    s.ok(s.hold(s.b, {}, held, true));
    sleep_until_hour(first + 4);
    EXPECT_EQ(hours_since(s, first), (HourList{-1, 0, 3, 4}));
    EXPECT_FALSE(s.has(s.all("job")));
    s.ok(s.hold(s.b, {}, held, false));
    sleep_until_hour(first + 5);
    EXPECT_EQ(hours_since(s, first), (HourList{-1, 4, 5}));
    s.ok(s.schedule(s.b, s.volume, 0));
    sleep_until_hour(first + 7);
    EXPECT_EQ(hours_since(s, first), (HourList{-1, 4, 5}));
  });
}

TEST(Schedules, ThatOfACopyPauses) {
  play_with_short_hours([](Scene& s) {
    const meta::ControlReply copy = s.query(s.a, {.operation = meta::ControlOperation::kCreateCopy,
                                                  .parent = kRootIno,
                                                  .name = "copy",
                                                  .replica = meta::ReplicaMark{.link = 1}});
    const meta::ControlReply set = s.query(s.a, {.operation = meta::ControlOperation::kSetSchedule,
                                                 .volume = copy.volumes.at(0).id,
                                                 .hourly = 1});
    EXPECT_EQ(set.message, "the volume is a replica, so its schedule pauses until it is promoted");
    sleep_until_hour(hour_now() + 1);
    EXPECT_FALSE(s.has(s.all("snapshot")));
  });
}

TEST(Schedules, AnotherNodeFinishesTheRoundOfADeadOne) {
  play_with_short_hours([](Scene& s) {
    const std::uint64_t first = begin_schedule(s, 5);
    const Barrier offer(s.a, Barrier::kBeforeWrite, s.all("job/schedule"));
    const Barrier finish(s.b, Barrier::kBeforeWrite, s.all("snapname"));
    finish.await(s);
    offer.open();
    s.b.crash_for(30s);
    sleep_until_hour(first + 1, 7s);
    EXPECT_EQ(hours_since(s, first), (HourList{0, 1}));
  });
}

// The round takes one snapshot and removes one. The longer outage exceeds the TTL of 3 s.
TEST(Schedules, EtcdIsAwayAtEachWriteOfARound) {
  constexpr std::chrono::seconds kHour = 3 * kShortHour;
  const auto configure = [kHour](daemon::NodeConfig& config) { config.fs.schedule_hour = kHour; };
  for (const Nanos outage : {1s, 8s})
    for (const bool applied : {false, true}) {
      bool reached = true;
      for (unsigned nth = 1; std::exchange(reached, false); nth++)
        scenario({.device_bytes = 32 * kMiB, .configure = configure}, [&](Cluster& cluster) {
          SCOPED_TRACE(fmt::format("{} s at write {}, applied: {}", outage / 1s, nth, applied));
          Scene s(cluster, 2, {});
          const std::uint64_t first = (hour_now() + 1) / 3;
          sleep_until_hour(3 * first + 2, 0s);
          s.ok(s.schedule(s.a, s.volume, 1));
          rt::sleep_for(8s);
          reached = s.with_outage(nth, applied, outage, [&] { sleep_until_hour(3 * first + 5); });
          EXPECT_EQ(hours_since(s, first), HourList{1});
          EXPECT_FALSE(s.has(s.all("job")));
          EXPECT_EQ(s.a.exits() + s.b.exits(), 0U);
          s.finish();
        });
    }
}

TEST(Schedules, HoursThatPassWithoutEtcdGetNoSnapshot) {
  play_with_short_hours([](Scene& s) {
    const std::uint64_t first = begin_schedule(s, 5);
    const Barrier offer(s.a, Barrier::kBeforeWrite, s.all("job/schedule"));
    const Barrier finish(s.b, Barrier::kBeforeWrite, s.all("snapname"));
    finish.await(s);
    s.cluster().etcd().set_available(false);
    offer.open();
    finish.open();
    sleep_until_hour(first + 3, 0s);
    s.cluster().etcd().set_available(true);
    rt::sleep_for(9s);
    EXPECT_EQ(hours_since(s, first), (HourList{0, 1, 3}));
  });
}

TEST(Schedules, ARoundRemovesNothingThatANewCountKeeps) {
  play_with_short_hours([](Scene& s) {
    const std::uint64_t first = begin_schedule(s, 1);
    const Barrier offer(s.a, Barrier::kBeforeWrite, s.all("job/schedule"));
    const Barrier removal(s.b, Barrier::kBeforeWrite, s.all("job/release"));
    removal.await(s);
    offer.open();
    s.ok(s.schedule(s.a, s.volume, 2));
    removal.open();
    s.settle();
    EXPECT_EQ(hours_since(s, first), (HourList{0, 1}));
  });
}

TEST(Schedules, AFailedSnapshotRemovesNothingAndIsTriedAgain) {
  play_with_short_hours([](Scene& s) {
    const std::uint64_t first = begin_schedule(s, 1);
    for (Host* host : {&s.a, &s.b}) host->fail_device({.writes = 1'000'000});
    sleep_until_hour(first + 1, 2s);
    EXPECT_EQ(hours_since(s, first), HourList{0});
    for (Host* host : {&s.a, &s.b}) host->fail_device({});
    rt::sleep_for(5s);
    EXPECT_EQ(hours_since(s, first), HourList{1});
  });
}

TEST(Schedules, AFullDeviceStillReplacesItsSnapshots) {
  play_with_short_hours([](Scene& s) {
    const std::uint64_t first = begin_schedule(s, 1);
    int error = 0;
    for (std::uint64_t block = 0; error == 0; block++)
      error = s.change(s.a, s.volume, {.file = 1, .first = block * kBlock, .sectors = kBlock});
    EXPECT_EQ(error, ENOSPC);
    const std::uint64_t next = hour_now() + 1;
    sleep_until_hour(next, 10s);
    EXPECT_EQ(hours_since(s, first), HourList{static_cast<std::int64_t>(next - first)});
    // The final comparison reads only small files.
    s.ok(s.change(s.a, s.volume, {.kind = FileChange::Kind::kTruncate, .file = 1, .sync = true}));
  });
}

TEST(Schedules, AnotherNodeTriesAgainAfterTheOwnerOfAFailedRoundHasDied) {
  play_with_short_hours([](Scene& s) {
    const std::uint64_t first = begin_schedule(s, 1);
    const Barrier offer(s.a, Barrier::kBeforeWrite, s.all("job/schedule"));
    const Barrier round(s.b, Barrier::kBeforeWrite, s.all("job/create"));
    round.await(s);
    offer.open();
    rt::sleep_for(100ms);
    s.b.fail_device({.writes = 1'000'000});
    round.open();
    s.await("the round to fail", [&] { return !s.has(s.all("job/schedule")); });
    EXPECT_EQ(s.monitor().list(s.all("snapname")).size(), 1U);
    s.b.fail_device({});
    s.b.crash_for(30s);
    s.await("a new snapshot", [&] { return hours_since(s, first) != HourList{0}; });
    EXPECT_EQ(hours_since(s, first).back(), 1);
  });
}

// --- Pins

// Each has overwritten one more block of file 0.
std::vector<TestSnapshot*> take_series(Scene& s, std::uint64_t count) {
  std::vector<TestSnapshot*> series;
  for (std::uint64_t n = 0; n < count; ++n) {
    s.ok(s.change(s.a, s.volume, {.first = n % 8 * kBlock, .sectors = kBlock, .sync = true}));
    series.push_back(&s.snapshot(n % 2 == 0 ? s.a : s.b, s.volume));
  }
  return series;
}

TEST(PinChains, AnUnchangedVolumeHasOneSetOfPins) {
  play({}, [](Scene& s) {
    for (int n = 0; n < 4; ++n) s.snapshot(s.b, s.volume);
    EXPECT_EQ(s.monitor().list(s.all("pin")).size(), 1U);
    EXPECT_EQ(s.monitor().list(s.all("chain")).size(), 4U);
  });
}

TEST(PinChains, ANewSnapshotMakesNoNodeReadTheOlderPins) {
  play({.device_bytes = 48 * kMiB}, [](Scene& s) {
    take_series(s, 6);
    std::size_t most = 0;
    s.a.after_read = [&](const meta::RangeOp& op) {
      if (op.key.starts_with(s.all("pin")))
        most = std::max(most, s.cluster().etcd().range(op, {})->kvs.size());
    };
    take_series(s, 1);
    s.a.after_read = {};
    EXPECT_EQ(most, 1U);
  });
}

TEST(PinChains, EachRemovalFreesWhatTheListHasPromised) {
  for (const auto& order : {std::array{1U, 2U, 0U, 3U}, {3U, 2U, 1U, 0U}, {0U, 3U, 1U, 2U}})
    play({}, [&order](Scene& s) {
      const std::vector<TestSnapshot*> series = take_series(s, 4);
      s.unlink(s.a, s.volume, 0);
      s.await("the blocks to be retained", [&] { return s.retained_blocks() == 8 + 3; });
      for (const unsigned n : order) {
        constexpr std::uint64_t kTokenAndManifest = 3;  // which is stored twice
        std::uint64_t expected = s.retained_blocks() + kTokenAndManifest;
        for (const meta::SnapshotInfo& listed : live_snapshots_of(s, true))
          if (listed.id == series[n]->id) expected -= listed.exclusive_blocks;
        s.ok(s.remove(s.b, *series[n]));
        s.settle();
        EXPECT_EQ(s.retained_blocks(), expected) << n;
      }
      EXPECT_EQ(s.retained_blocks(), 0U);
    });
}

TEST(PinChains, AnAbortedSnapshotGivesThePinsBack) {
  play({}, [](Scene& s) {
    TestSnapshot& older = *take_series(s, 2).back();
    s.write(s.a, s.volume, 0, 3);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("snapname"));
    const auto creation = s.begin([&] { return s.create(s.b, s.new_snapshot(s.volume)); });
    barrier.await(s);
    s.abort_creation();
    barrier.open();
    EXPECT_EQ(s.join(creation), EBUSY);
    s.settle();
    EXPECT_EQ(s.monitor().list(s.all("chain")).size(), 2U);
    s.reuse_free_blocks(s.a);
    s.ok(s.verify(s.b, older));
  });
}

TEST(PinChains, ANeighbourIsRemovedBetweenAReadAndItsWrite) {
  for (const unsigned neighbour : {1U, 3U})
    play({}, [neighbour](Scene& s) {
      const std::vector<TestSnapshot*> series = take_series(s, 4);
      const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("pin"));
      s.ok(s.remove(s.b, *series[2]));
      barrier.await(s);
      s.ok(s.remove(s.a, *series[neighbour]));
      rt::sleep_for(1s);
      barrier.open();
      s.settle();
      s.reuse_free_blocks(s.a);
      s.ok(s.verify(s.a, *series[0]));
    });
}

TEST(PinChains, ASnapshotIsCreatedBetweenAReadAndItsWrite) {
  play({}, [](Scene& s) {
    const std::vector<TestSnapshot*> series = take_series(s, 2);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("pin"));
    s.ok(s.remove(s.b, *series[1]));
    barrier.await(s);
    s.write(s.a, s.volume, 0, 3);
    s.ok(s.create(s.a, s.new_snapshot(s.volume)));
    barrier.open();
    s.settle();
    s.ok(s.verify(s.a, *series[0]));
  });
}

TEST(PinChains, TheNewestIsRemovedWhileItsSuccessorIsCreated) {
  play({}, [](Scene& s) {
    const std::vector<TestSnapshot*> series = take_series(s, 2);
    s.write(s.a, s.volume, 0, 3);
    const Barrier pins(s.a, Barrier::kBeforeWrite, s.all("pin"));
    const auto creation = s.begin([&] { return s.create(s.a, s.new_snapshot(s.volume)); });
    pins.await(s);
    s.ok(s.remove(s.b, *series[1]));
    rt::sleep_for(1s);
    pins.open();
    s.ok(s.join(creation));
    s.settle();
    s.ok(s.verify(s.a, *series[0]));
  });
}

}  // namespace
}  // namespace etcfs::sim
