// The overwrite mode of single volumes, and the discard of free blocks.
#include "daemon/node.h"
#include "sim/fakes/sim_device.h"
#include "sim/volumes/scene.h"

namespace etcfs::sim {
namespace {

using enum meta::Overwrite;

bool has_marks(Scene& s) {
  return std::ranges::any_of(s.monitor().list(s.all("lock")), [](const meta::KeyValue& stored) {
    return !meta::decode_lock(stored.value)->in_place.empty();
  });
}

// The device blocks of all files.
std::set<std::uint64_t> layout(Scene& s) {
  std::set<std::uint64_t> blocks;
  for (const meta::KeyValue& stored : s.monitor().list(s.all("i"))) {
    const meta::Inode inode = *meta::decode_inode(stored.value);
    for (const meta::Extent& extent : inode.extents) blocks.insert(extent.device_block);
  }
  return blocks;
}

bool overwrites_in_place(Scene& s, TestVolume& volume) {
  const auto before = layout(s);
  s.write(s.a, volume, 0, 8);
  return layout(s) == before;
}

Nanos time_of(const std::function<void()>& action) {
  const Time start = rt::now();
  action();
  return rt::now() - start;
}

void play_with_space(const std::function<void(Scene&)>& script) {
  play({.device_bytes = 128 * kMiB}, script);
}

TEST(OverwriteMode, AChangeAppliesToOneVolumeOnAllNodes) {
  play_with_space([](Scene& s) {
    TestVolume& outside = s.volumes().front();
    s.write(s.a, outside, 0, 8);
    for (const meta::Overwrite mode : {kInPlace, kRedirect, kInPlace}) {
      s.ok(s.set_overwrite(s.b, s.volume, mode));
      EXPECT_EQ(overwrites_in_place(s, s.volume), mode == kInPlace);
      EXPECT_EQ(overwrites_in_place(s, outside), s.cluster().options().in_place);
    }
  });
}

TEST(OverwriteMode, ANewEpochLearnsTheModeBeforeItsFirstOverwrite) {
  play_with_space([](Scene& s) {
    s.ok(s.set_overwrite(s.b, s.volume, kInPlace));
    s.a.crash_for(0s);
    rt::sleep_for(10s);
    EXPECT_TRUE(overwrites_in_place(s, s.volume));
  });
}

TEST(OverwriteMode, OnlyFilesThatAreOverwrittenInPlaceWaitForADeadNode) {
  for (const meta::Overwrite mode : {kInPlace, kRedirect})
    play_with_space([mode](Scene& s) {
      s.ok(s.set_overwrite(s.b, s.volume, kInPlace));
      s.write(s.a, s.volume, 0, 8);
      s.write(s.a, s.volume, 0, 4, /*sync=*/false);
      s.ok(s.set_overwrite(s.b, s.volume, mode));
      EXPECT_EQ(has_marks(s), mode == kInPlace);
      s.a.crash_for(30s);
      EXPECT_EQ(time_of([&] { s.write(s.b, s.volume, 0, 8); }) > 6s, mode == kInPlace);
    });
}

TEST(OverwriteMode, ASnapshotWaitsOnlyForADeadWriterOfItsVolume) {
  play_with_space([](Scene& s) {
    TestVolume& other = s.new_volume();
    s.ok(s.create(s.b, other));
    s.write(s.b, other, 0, 8);
    s.ok(s.set_overwrite(s.b, s.volume, kInPlace));
    s.write(s.a, s.volume, 0, 8);
    s.a.crash_for(30s);
    const Time crashed = rt::now();
    s.ok(s.create(s.b, s.new_snapshot(other)));
    const auto waiting = s.begin([&] { return s.create(s.b, s.new_snapshot(s.volume)); });
    rt::sleep_for(100ms);
    s.ok(s.create(s.b, s.new_snapshot(other)));
    EXPECT_LT(rt::now() - crashed, 5s);
    s.ok(s.join(waiting));
    EXPECT_GT(rt::now() - crashed, 6s);
  });
}

TEST(OverwriteMode, DataWithoutAReservationIsStillWrittenInPlace) {
  play_with_space([](Scene& s) {
    s.ok(s.set_overwrite(s.b, s.volume, kInPlace));
    const auto before = layout(s);
    s.write(s.a, s.volume, 0, 8, /*sync=*/false);
    s.ok(s.set_overwrite(s.b, s.volume, kRedirect));
    s.write(s.a, s.volumes().front(), 1, 0);  // an fsync, which waits for all earlier steps
    EXPECT_EQ(layout(s), before);
  });
}

// Such data may be a forwarded write, which must not become visible without its receipt.
TEST(OverwriteMode, DataThatWasAcceptedForNewBlocksGetsThem) {
  for (const bool restart : {false, true})
    play_with_space([restart](Scene& s) {
      s.ok(s.set_overwrite(s.b, s.volume, kRedirect));
      const auto before = layout(s);
      s.write(s.a, s.volume, 0, 8, /*sync=*/false);
      if (restart) s.a.restart_process();
      s.ok(s.set_overwrite(s.b, s.volume, kInPlace));
      rt::sleep_for(2s);
      EXPECT_NE(layout(s), before);
    });
}

TEST(OverwriteMode, AnOverwriteDoesNotWaitLongForTheModeWithoutEtcd) {
  play_with_space([](Scene& s) {
    const Barrier allowance(s.b, Barrier::kBeforeWrite, s.keys.allowances(s.volume.id));
    EXPECT_LT(time_of([&] { s.write(s.b, s.volume, 0, 8); }), 1s);
    allowance.await(s);
    allowance.open();
  });
}

TEST(OverwriteMode, DataThatCannotBeWrittenInPlaceGetsNewBlocksAfterAChange) {
  play_with_space([](Scene& s) {
    s.ok(s.set_overwrite(s.b, s.volume, kInPlace));
    const auto before = layout(s);
    s.write(s.a, s.volume, 0, 8, /*sync=*/false);
    s.a.fail_device({.writes = 1000});
    const auto request = s.begin([&] { return s.set_overwrite(s.b, s.volume, kRedirect); });
    rt::sleep_for(1s);
    s.a.fail_device({});
    s.ok(s.join(request));
    EXPECT_NE(layout(s), before);
  });
}

TEST(OverwriteMode, TheMarksOfAPreviousProcessAreRemoved) {
  play_with_space([](Scene& s) {
    s.ok(s.set_overwrite(s.b, s.volume, kInPlace));
    s.write(s.a, s.volume, 0, 8);
    s.a.restart_process();
    s.a.wait_until_up();
    s.ok(s.set_overwrite(s.b, s.volume, kRedirect));
    EXPECT_FALSE(has_marks(s));
  });
}

TEST(OverwriteMode, TheNodesFollowAlthoughTheRequesterDies) {
  play_with_space([](Scene& s) {
    s.ok(s.set_overwrite(s.b, s.volume, kInPlace));
    s.write(s.a, s.volume, 0, 8);
    const Barrier second_recall(s.b, Barrier::kBeforeWrite, s.all("recall"), 1);
    const auto request = s.begin([&] { return s.set_overwrite(s.b, s.volume, kRedirect); });
    second_recall.await(s);
    s.b.crash_for(10s);
    EXPECT_EQ(s.join(request), kInterrupted);
    s.await("the removal of the marks", [&] { return !has_marks(s); });
    EXPECT_FALSE(overwrites_in_place(s, s.volume));
  });
}

// --- Discards

void play_with_discards(const std::function<void(Scene&)>& script) {
  const auto configure = [](daemon::NodeConfig& config) {
    config.discard = true;
    config.discard_bytes = 4 * kBlockBytes;
  };
  scenario({.device_bytes = 128 * kMiB, .configure = configure}, [&](Cluster& cluster) {
    Scene scene(cluster, 2, {});
    script(scene);
    scene.finish();
  });
}

std::size_t resident_after_a_while(Scene& s) {
  rt::sleep_for(6s);
  return s.cluster().disk().resident_blocks();
}

TEST(Discard, AHoleThatAnyNodePunchesReachesTheDeviceInWholeUnits) {
  play_with_discards([](Scene& s) {
    s.write(s.a, s.volume, 1, 64);
    for (const std::uint64_t half : {0, 1}) {
      const std::size_t before = resident_after_a_while(s);
      s.ok(s.change(s.host(half), s.volume,
                    {.kind = FileChange::Kind::kPunch,
                     .file = 1,
                     .first = (4 + 32 * half) * kBlock,
                     .sectors = 19 * kBlock,
                     .sync = true}));
      EXPECT_EQ(before - resident_after_a_while(s), 16U);
    }
  });
}

TEST(Discard, TheBlocksOfASnapshotStayUntilItIsRemoved) {
  play_with_discards([](Scene& s) {
    s.write(s.a, s.volume, 1, 64);
    TestSnapshot& snapshot = s.snapshot(s.b, s.volume);
    const std::size_t before = resident_after_a_while(s);
    s.unlink(s.a, s.volume, 1);
    EXPECT_EQ(resident_after_a_while(s), before);
    s.ok(s.verify(s.b, snapshot));
    s.ok(s.remove(s.b, snapshot));
    EXPECT_LE(resident_after_a_while(s), before - 60);
  });
}

}  // namespace
}  // namespace etcfs::sim
