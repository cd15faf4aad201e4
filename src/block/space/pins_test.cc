// What Space does while a snapshot is being created. The test stands in for the coordinator.
#include <gtest/gtest.h>

#include "meta/schema/volume_keys.h"
#include "tests/fixtures/space_test_bed.h"

namespace etcfs::block {
namespace {

using namespace test;  // NOLINT

const meta::VolumeKeys kVolumeKeys(kKeys);
constexpr SnapshotId kSnapshot = meta::kFirstSnapshot;

void put_intent(World& w, bool reading) {
  const meta::Job job{"b", Epoch{1}, kSnapshot, reading};
  ASSERT_TRUE(
      w.server.txn({.success = {meta::PutOp{kVolumeKeys.intent(), meta::encode(job)}}}).done());
}

bool has_intent(World& w) { return !w.server.range({kVolumeKeys.intent()}, {})->kvs.empty(); }

TEST(SpacePins, AnArenaLoadedBeforeThePinsTakesNoWriteInPlace) {
  World w(1);
  w.run([&] {
    put_intent(w, false);
    Node a(w, "a");
    a.start();
    DeviceRange file = a.take(4).at(0);
    a.create(1, {file});
    ASSERT_TRUE(w.server.txn({.success = {meta::DeleteOp{kVolumeKeys.intent()}}}).done());
    EXPECT_TRUE(a.space.snapshot_protects(file, false, {}));
    EXPECT_TRUE(a.space.snapshot_protects(file, true, {}));
    ASSERT_TRUE(a.space.reload_pins());
    EXPECT_FALSE(a.space.snapshot_protects(file, false, {}));
  });
}

TEST(SpacePins, AWriterWaitsOnlyForTheJobsOfEarlierSnapshots) {
  World w(1);
  w.run([&] {
    Node a(w, "a");
    a.start();
    const std::string earlier = kVolumeKeys.job(meta::JobKind::kRelease, kSnapshot);
    const std::string settle = kVolumeKeys.job(meta::JobKind::kSettle, kSnapshot);
    const std::string later = kVolumeKeys.job(meta::JobKind::kSettle, SnapshotId{kSnapshot.v + 1});
    const std::string job = meta::encode(meta::Job{"b", Epoch{1}});
    ASSERT_TRUE(w.server.txn({.success = {meta::PutOp{earlier, job}}}).done());
    rt::Group coordinator(rt::Runtime::current(), "coordinator");
    coordinator.spawn([&] {
      rt::sleep_for(100ms);
      put_intent(w, false);
      ASSERT_TRUE(w.server.txn({.success = {meta::PutOp{later, job}}}).done());
      rt::sleep_for(200ms);
      ASSERT_TRUE(
          w.server.txn({.success = {meta::DeleteOp{earlier}, meta::PutOp{settle, job}}}).done());
      rt::sleep_for(200ms);
      ASSERT_TRUE(w.server.txn({.success = {meta::DeleteOp{settle}}}).done());
    });
    const Time begin = rt::now();
    EXPECT_TRUE(a.space.end_snapshot(0).value());
    EXPECT_GE(rt::now() - begin, 500ms);
    EXPECT_LT(rt::now() - begin, 1s);
    EXPECT_TRUE(has_intent(w));
    coordinator.wait();
  });
}

TEST(SpacePins, AnArenaLoadedForAnAbortedSnapshotWithholdsForTheNext) {
  World w(1);
  w.run([&] {
    put_intent(w, true);
    Node a(w, "a");
    a.start();
    const auto file = a.take(4);
    a.create(1, file);
    a.space.withhold_frees(false);
    a.space.withhold_frees(true);
    a.remove(1, file);
    ASSERT_TRUE(a.stream.sync());
    EXPECT_EQ(
        w.arena(static_cast<std::uint32_t>(file[0].block / kArenaChunkBlocks)).retained_blocks, 4U);
  });
}

TEST(Space, ARecountDoesNotKeepAReturningNodeFromItsArena) {
  World w(3);
  w.run([&] {
    const auto put_arena = [&w](std::uint32_t n) {
      const meta::PutOp put{kKeys.arena(ArenaNo{n}), meta::encode(meta::Arena{"a", Epoch{1}})};
      ASSERT_TRUE(w.server.txn({.success = {put}}).done());
    };
    w.raise_epoch("a");
    for (const std::uint32_t n : {1, 2, 3}) put_arena(n);
    rt::Group recounter(w.runtime);
    recounter.spawn([&] {  // between the node's read of the summaries and its claim
      for (const auto before = w.server.bytes_read(); w.server.bytes_read() == before;)
        rt::sleep_for(10us);
      put_arena(3);
    });
    Node a(w, "a");
    a.start({Epoch{1}});
    recounter.wait();
    EXPECT_EQ(w.arena(3).owner_epoch, Epoch{2});
  });
}

TEST(SpacePins, OnlyAWriteThatCouldFitEndsASnapshot) {
  World w(2);
  w.run([&] {
    Node a(w, "a");
    a.start();
    put_intent(w, true);
    const Time begin = rt::now();
    EXPECT_FALSE(*a.space.end_snapshot(w.super.device_blocks));
    EXPECT_TRUE(has_intent(w));
    EXPECT_LT(rt::now() - begin, 1s);

    rt::Group writer(w.runtime);
    writer.spawn([&] { EXPECT_TRUE(*a.space.end_snapshot(1)); });
    rt::sleep_for(50s);
    EXPECT_TRUE(has_intent(w)) << "growth waits for the snapshot";
    writer.wait();
    EXPECT_FALSE(has_intent(w));

    put_intent(w, true);
    writer.spawn([&] { EXPECT_TRUE(*a.space.end_snapshot(0)); });
    rt::sleep_for(1s);
    EXPECT_FALSE(has_intent(w)) << "an overwrite does not";
    writer.wait();

    put_intent(w, true);
    const Time closing = rt::now();
    EXPECT_TRUE(*a.space.end_snapshot(1, [] { return true; }));
    EXPECT_FALSE(has_intent(w));
    EXPECT_LT(rt::now() - closing, 1s) << "the release job waits for this write";
  });
}

}  // namespace
}  // namespace etcfs::block
