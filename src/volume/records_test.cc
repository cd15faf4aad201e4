// The keys and records of volumes and snapshots, and the code that stores them.
#include <fmt/format.h>
#include <gtest/gtest.h>

#include "meta/schema/control.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "tests/fixtures/tables.h"
#include "volume/bulk_writer.h"
#include "volume/pins.h"
#include "volume/stored_manifest.h"

namespace etcfs::volume {
namespace {

using meta::DeviceRange;
using Kind = meta::VolumeKey::Kind;

const meta::VolumeKeys kKeys{meta::Keys("t")};
constexpr VolumeId kVolume{0x2a};
constexpr SnapshotId kSnapshot = meta::kFirstSnapshot;

std::string describe(const meta::VolumeKey& key) {
  return fmt::format("{} {} {} {} {} {} {} {} {}", static_cast<int>(key.kind), key.volume.v,
                     key.snapshot.v, key.arena.v, key.number, key.node, key.epoch.v, key.name,
                     static_cast<int>(key.job));
}

TEST(VolumeKeys, AreSpelledAsDocumentedAndParsed) {
  struct Case {
    std::string key, spelling;
    meta::VolumeKey parsed;
  };
  const std::vector<Case> cases{
      {kKeys.volume(kVolume), "volume/000000002a", {Kind::kVolume, kVolume}},
      {kKeys.family_block(kVolume, Family{48}),
       "vfam/000000002a/0000000030",
       {.kind = Kind::kFamilies, .volume = kVolume, .number = 48}},
      {kKeys.usage(kVolume, "n", Epoch{3}),
       "quota/000000002a/usage/n/0000000000000003",
       {.kind = Kind::kUsage, .volume = kVolume, .node = "n", .epoch = Epoch{3}}},
      {kKeys.allowance(kVolume, "n", Epoch{3}),
       "quota/000000002a/allowance/n/0000000000000003",
       {.kind = Kind::kAllowance, .volume = kVolume, .node = "n", .epoch = Epoch{3}}},
      {kKeys.folded_usage(kVolume), "quota/000000002a/folded", {Kind::kFoldedUsage, kVolume}},
      {kKeys.recall(kVolume), "recall/000000002a", {Kind::kRecall, kVolume}},
      {kKeys.snapshot(kSnapshot), "snapshot/7fffffffff", {Kind::kSnapshot, {}, kSnapshot}},
      {kKeys.snapshot_name(kVolume, "a\nb"),
       "snapname/000000002a/a\nb",
       {.kind = Kind::kSnapshotName, .volume = kVolume, .name = "a\nb"}},
      {kKeys.manifest_part(kSnapshot, 1),
       "snapmap/7fffffffff/00000001",
       {Kind::kManifestPart, {}, kSnapshot, {}, 1}},
      {kKeys.clone(kSnapshot, kVolume),
       "clone/7fffffffff/000000002a",
       {Kind::kClone, kVolume, kSnapshot}},
      {kKeys.pin(ArenaNo{5}, kSnapshot, 2),
       "pin/00000005/7fffffffff/00000002",
       {Kind::kPins, {}, kSnapshot, ArenaNo{5}, 2}},
      {kKeys.snapshot_counter(), "counter/snapshot", {Kind::kSnapshotCounter}},
      {kKeys.backup(kSnapshot), "backup/7fffffffff", {Kind::kBackup, {}, kSnapshot}},
      {kKeys.intent(), "job/create/0000000000", {Kind::kJob}},
      {kKeys.job(meta::JobKind::kReclaim, kVolume),
       "job/reclaim/000000002a",
       {.kind = Kind::kJob, .number = kVolume.v, .job = meta::JobKind::kReclaim}},
      {kKeys.ack("n"), "ack/n", {.kind = Kind::kAck, .node = "n"}}};
  for (const auto& [key, spelling, expected] : cases) {
    EXPECT_EQ(key, "/etcfs/t/" + spelling);
    const auto parsed = kKeys.parse(key);
    ASSERT_TRUE(parsed) << key;
    EXPECT_EQ(describe(*parsed), describe(expected)) << key;
    if (expected.kind == Kind::kSnapshotName) continue;
    EXPECT_FALSE(kKeys.parse(key + "/0")) << key;
    EXPECT_FALSE(kKeys.parse(key.substr(0, key.size() - 1))) << key;
  }
  for (const char* other :
       {"", "/etcfs/u/volume/000000002a", "/etcfs/t/volume/000000002A", "/etcfs/t/counter/family",
        "/etcfs/t/job/other/0000000000", "/etcfs/t/snapname/000000002a/", "/etcfs/t/super"})
    EXPECT_FALSE(kKeys.parse(other)) << other;
}

const meta::Volume kVolumeRecord{"v\xff", kRootIno, {1, 2}, kSnapshot, -3, "label"};
const meta::Snapshot kSnapshotRecord{"s\xff", kVolume, 4, 5, 6, {7, 8}, {9, 10}, "hash", true, "l"};

TEST(VolumeRecords, KeepEveryField) {
  EXPECT_EQ(*meta::decode_amount(encode(meta::Amount{-5, 7})), (meta::Amount{-5, 7}));
  EXPECT_EQ(*meta::decode_number(meta::encode_number(kSnapshot.v)), kSnapshot.v);
  const meta::Volume v = *meta::decode_volume(encode(kVolumeRecord));
  EXPECT_EQ(std::tie(v.name, v.parent, v.limit, v.origin, v.created, v.label),
            std::tuple("v\xff", kRootIno, meta::Amount{1, 2}, kSnapshot, -3, "label"));
  const meta::Snapshot s = *meta::decode_snapshot(encode(kSnapshotRecord));
  EXPECT_EQ(std::tie(s.name, s.volume, s.created, s.families, s.manifest_bytes),
            std::tuple("s\xff", kVolume, 4, 5U, 6U));
  EXPECT_EQ(std::tie(s.usage, s.limit, s.token_hash, s.removed, s.label),
            std::tuple(meta::Amount{7, 8}, meta::Amount{9, 10}, "hash", true, "l"));
  const meta::Job j =
      *meta::decode_job(encode(meta::Job{"n", Epoch{2}, kSnapshot, true, 3, Revision{4}}));
  EXPECT_EQ(std::tie(j.owner, j.owner_epoch, j.snapshot, j.reading, j.families, j.since),
            std::tuple("n", Epoch{2}, kSnapshot, true, 3U, Revision{4}));
  const meta::JobAck a = *meta::decode_job_ack(encode(meta::JobAck{Epoch{2}, Revision{3}}));
  EXPECT_EQ(std::tie(a.epoch, a.revision), std::tuple(Epoch{2}, Revision{3}));
}

TEST(VolumeRecords, RefuseValuesOutOfRange) {
  EXPECT_FALSE(meta::decode_amount(encode(meta::Amount{INT64_MAX, 0})));
  EXPECT_FALSE(meta::decode_number(meta::encode_number(kSnapshot.v + 1)));
  EXPECT_FALSE(meta::decode_volume(encode(meta::Volume{})));
  EXPECT_FALSE(meta::decode_volume(encode(meta::Volume{.name = "v", .limit = {-1, 0}})));
  EXPECT_FALSE(meta::decode_snapshot(encode(meta::Snapshot{})));
  EXPECT_FALSE(meta::decode_snapshot(encode(meta::Snapshot{.name = "s", .usage = {0, -1}})));
  EXPECT_FALSE(meta::decode_job(encode(meta::Job{.owner = "a/b"})));
  EXPECT_FALSE(meta::decode_job_ack("\xff"));
  EXPECT_FALSE(meta::decode_pins("", 0));
}

TEST(VolumeRecords, ControlMessagesTellZeroFromAbsent) {
  const meta::ControlRequest request = *meta::decode_control_request(encode(meta::ControlRequest{
      .operation = meta::ControlOperation::kResizeVolume, .max_blocks = 0, .uid = 0}));
  EXPECT_EQ(request.operation, meta::ControlOperation::kResizeVolume);
  EXPECT_TRUE(request.max_blocks == 0U && request.uid == 0U);
  EXPECT_FALSE(request.max_inodes || request.mode || request.gid);
  const meta::ControlReply reply = *meta::decode_control_reply(
      encode(meta::ControlReply{.volumes = {{kVolume, kVolumeRecord, {3, 4}, true}},
                                .snapshots = {{kSnapshot, kSnapshotRecord, 5, 6, true}}}));
  const meta::VolumeInfo& v = reply.volumes.at(0);
  const meta::SnapshotInfo& s = reply.snapshots.at(0);
  EXPECT_EQ(std::tie(v.id, v.usage, v.removing), std::tuple(kVolume, meta::Amount{3, 4}, true));
  EXPECT_EQ(std::tie(s.id, s.exclusive_blocks, s.clones, s.temporary),
            std::tuple(kSnapshot, 5U, 6U, true));
  EXPECT_EQ(encode(v.record) + encode(s.record), encode(kVolumeRecord) + encode(kSnapshotRecord));
}

TEST(Pins, DescribeExactlyTheirBlocks) {
  tables::Random random(1);
  for (const std::uint64_t arena : {meta::kArenaChunkBlocks, 4 * meta::kPinPartBlocks})
    for (const std::uint64_t longest : {3, 300, 700'000}) {
      block::BlockSet blocks, decoded;
      for (std::uint64_t at = arena - 100, i = 0; i < (longest > 300 ? 6 : 3000); ++i) {
        const DeviceRange run{at + random() % longest, 1 + random() % longest};
        blocks.add(run);
        at = run.end();
      }
      std::string previous;
      for (const meta::PutOp& pin : pin_records(kKeys, arena, kSnapshot, blocks)) {
        ASSERT_LT(std::exchange(previous, pin.key), pin.key);
        ASSERT_LE(pin.value.size(), std::min(arena, meta::kPinPartBlocks) / 8 + 8);
        const auto ranges = pinned_blocks(*kKeys.parse(pin.key), pin.value, arena);
        ASSERT_TRUE(ranges);
        for (const DeviceRange range : *ranges) decoded.add(range);
      }
      EXPECT_EQ(decoded.inside(block::BlockSet::kAll), blocks.inside(block::BlockSet::kAll));
    }
  EXPECT_TRUE(pin_records(kKeys, 4096, kSnapshot, {}).empty());
}

TEST(Pins, TogglingKeepsTheBlocksOfExactlyOneSide) {
  using Ranges = std::vector<meta::DeviceRange>;
  const Ranges a{{0, 4}, {6, 2}, {20, 5}}, b{{2, 4}, {8, 1}, {20, 5}, {30, 1}};
  EXPECT_EQ(toggled(a, b), (Ranges{{0, 2}, {4, 5}, {30, 1}}));
  EXPECT_EQ(toggled(toggled(a, b), b), a);
  const std::string value = meta::encode_pins(a);
  EXPECT_EQ(*toggled_pins(value, value), "");
  EXPECT_EQ(*toggled_pins("", value), value);
  EXPECT_EQ(toggled_pins(value, "\xff").error(), Reason::kCorrupt);
}

TEST(Pins, NeverLeaveTheirArena) {
  const meta::VolumeKey key = *kKeys.parse(kKeys.pin(ArenaNo{1}, kSnapshot, 0));
  EXPECT_FALSE(pinned_blocks(key, meta::encode_pins({{{4095, 2}}}), 4096));
  std::vector<DeviceRange> dense;
  for (std::uint64_t b = 0; b < 200; b += 2) dense.push_back({b, 1});
  tables::Random random(2);
  for (const std::string& value : {meta::encode_pins(dense), meta::encode_pins({{{5, 4000}}})})
    for (int i = 0; i < 2000; ++i) {
      std::uint64_t end = 4096;
      for (const DeviceRange range :
           pinned_blocks(key, tables::damaged(value, random), 4096).value_or({})) {
        ASSERT_TRUE(range.block >= end && range.blocks > 0 && range.end() <= 8192) << i;
        end = range.end();
      }
    }
}

struct Stored : ::testing::Test {
  void run(const std::function<void(sim::SimKv&)>& body) {
    rt::Group group(runtime, "test");
    group.spawn([&] {
      {
        sim::SimKv kv(server, group);
        body(kv);
      }
      runtime.stop();
    });
    runtime.run();
  }

  // Its guard is that the key "stop" does not exist.
  static Result<void> write(
      meta::Kv& kv, int keys, std::size_t value_bytes,
      const BulkWriter::GoOn& go_on = [] { return Result<void>(); }) {
    BulkWriter writer(kv, sim::SimKvLimits().txn_ops, {{.key = "stop"}}, go_on);
    for (int i = 0; i < keys; ++i)
      ETCFS_CHECK(writer.put(fmt::format("k{}", i), std::string(value_bytes, 'v')));
    return writer.finish();
  }

  rt::Runtime runtime{{.simulated = true}};
  sim::SimKvServer server{runtime};
};

TEST_F(Stored, BulkWriterStaysWithinTheLimitsOfEtcd) {
  run([&](sim::SimKv& kv) {
    ASSERT_TRUE(write(kv, 0, 0));
    EXPECT_EQ(kv.txns_sent(), 0U);
    ASSERT_TRUE(write(kv, 20, 400 * kKiB));
    ASSERT_TRUE(write(kv, 3000, 1));
    EXPECT_EQ(server.dump().size(), 3000U);
    EXPECT_EQ(kv.txns_sent(), 23U);
  });
}

TEST_F(Stored, BulkWriterRepeatsLostTransactionsAndItsGuardStopsLateOnes) {
  run([&](sim::SimKv& kv) {
    kv.fail_txn(1, sim::SimFault::kLoseRequest);
    kv.fail_txn(2, sim::SimFault::kLoseReply);
    kv.fail_txn(3, sim::SimFault::kLate);
    ASSERT_TRUE(write(kv, 3000, 1));
    EXPECT_EQ(server.dump().size(), 3000U);
    ASSERT_TRUE(server.txn({.success = {meta::PutOp{"stop"}, meta::DeleteOp{"k", "l"}}}).done());
    rt::sleep_for(60s);
    EXPECT_EQ(write(kv, 5000, 1).error(), Reason::kConflict);
    EXPECT_EQ(server.dump().size(), 1U);
  });
}

TEST_F(Stored, BulkWriterGivesUp) {
  run([&](sim::SimKv& kv) {
    server.set_nospace(true);
    EXPECT_EQ(write(kv, 10, 1).error(), Reason::kMetadataFull);
    kv.set_partitioned(true);
    const Time end = rt::now() + 30s;
    const auto go_on = [end] { return rt::now() < end ? Result<void>() : Reason::kShutdown; };
    EXPECT_EQ(write(kv, 5000, 1, go_on).error(), Reason::kShutdown);
  });
}

TEST_F(Stored, ManifestIsReadAcrossItsRanges) {
  sim::SimDisk disk(runtime, kMiB);
  run([&](sim::SimKv&) {
    sim::SimDevice device(disk, "n");
    std::string expected;
    for (const std::uint64_t number : {21, 5, 9, 10}) {  // the token is in block 20
      block::Buffer buffer = block::Buffer::allocate(kBlockBytes);
      std::ranges::fill(buffer.span(), static_cast<std::byte>(number));
      const std::span<const std::byte> piece = buffer.span();
      ASSERT_TRUE(device.write(number << kBlockShift, {&piece, 1}));
      expected.append(kBlockBytes, static_cast<char>(number));
    }
    const ByteSource source = manifest_source(device, {{20, 2}, {5, 1}, {9, 2}});
    for (const std::size_t offset : {0, 1, 4095, 4096, 8193, 16383})
      for (const std::size_t length : {std::size_t{1}, expected.size() - offset})
        EXPECT_EQ(*source(offset, length), expected.substr(offset, length));
    EXPECT_EQ(source(16383, 2).error(), Reason::kCorrupt);
  });
}

}  // namespace
}  // namespace etcfs::volume
