// Directed scenarios for removed snapshots that have clones (models/adoption.pml).
#include "daemon/node.h"
#include "fs/volumes/origins/borrowed_scan.h"
#include "meta/schema/extent_records.h"
#include "meta/schema/features.h"
#include "sim/volumes/scene.h"
#include "sim/volumes/trap.h"

namespace etcfs::sim {
namespace {

constexpr SceneSetup kThreeArenas{.device_bytes = 48 * kMiB};

std::uint64_t borrowed(Scene& s) {
  return s.monitor().borrowed_blocks().count(block::BlockSet::kAll);
}
std::uint64_t pinned(Scene& s) { return s.monitor().pinned_blocks().count(block::BlockSet::kAll); }
// Of a file with 33 to 1,024 blocks.
std::uint64_t sum_blocks(Scene& s) { return s.cluster().options().in_place ? 0 : 1; }

void await_pinned(Scene& s, std::uint64_t blocks) {
  s.await(fmt::format("{} pinned blocks", blocks), [&] {
    rt::sleep_for(200ms);
    return pinned(s) == blocks;
  });
  s.settle();
}

TestVolume& clone_of(Scene& s, TestSnapshot& origin) {
  TestVolume& clone = s.new_volume();
  s.ok(s.clone(s.b, clone, origin));
  return clone;
}

TestSnapshot& roll_back_to_now(Scene& s) {
  TestSnapshot& origin = s.snapshot(s.a, s.volume);
  s.ok(s.roll_back(s.a, origin, /*keep=*/false));
  s.settle();
  return origin;
}

void remove_and_settle(Scene& s, TestSnapshot& snapshot) {
  s.ok(s.remove(s.a, snapshot));
  s.settle();
}

void change_blocks(Scene& s, Host& host, TestVolume& volume, std::uint64_t first,
                   std::uint64_t blocks, FileChange::Kind kind = FileChange::Kind::kWrite) {
  s.ok(s.change(host, volume,
                {.kind = kind, .first = first * kBlock, .sectors = blocks * kBlock, .sync = true}));
}

std::vector<meta::Extent> inline_extents(Scene& s) {
  std::vector<meta::Extent> all;
  for (const meta::KeyValue& stored : s.monitor().list(s.all("i")))
    std::ranges::copy(meta::decode_inode(stored.value)->extents, std::back_inserter(all));
  return all;
}

TEST(Adoption, ARolledBackVolumeGetsItsBlocksBackAndFollowsItsMode) {
  play({}, [](Scene& s) {
    s.write(s.a, s.volume, 0, 150);  // of 256
    const std::vector<meta::Extent> before = inline_extents(s);
    remove_and_settle(s, roll_back_to_now(s));
    EXPECT_EQ(inline_extents(s), before);
    for (const char* kind : {"snapshot", "clone", "pin", "snapmap"})
      EXPECT_FALSE(s.has(s.all(kind))) << kind;
    for (std::uint64_t block = 0; block < 150; block += 10)
      change_blocks(s, s.a, s.volume, block, 10);
    EXPECT_EQ(inline_extents(s) == before, s.cluster().options().in_place);
  });
}

TEST(Adoption, BlocksGoAsTheirBorrowersDropThem) {
  play(kThreeArenas, [](Scene& s) {
    s.write(s.a, s.volume, 1, 16);
    s.write(s.a, s.volume, 2, 32);
    TestSnapshot& origin = s.snapshot(s.a, s.volume);
    TestVolume &first = clone_of(s, origin), &second = clone_of(s, origin);
    remove_and_settle(s, origin);
    s.ok(s.remove(s.a, s.volume));
    s.settle();
    rt::sleep_for(10s);
    EXPECT_EQ(s.retained_blocks(), 56U);
    const std::uint64_t used = s.monitor().unavailable_blocks();

    s.unlink(s.a, first, 2);
    s.unlink(s.b, second, 2);
    await_pinned(s, 24);
    s.write(s.b, second, 1, 16);
    await_pinned(s, 8);
    EXPECT_EQ(s.monitor().unavailable_blocks(), used - 32 + 16);
    s.ok(s.remove(s.a, first));
    s.settle();
    EXPECT_FALSE(s.has(s.all("snapshot")));
  });
}

TEST(Adoption, TheRemovalOfTheSourceMakesTheCloneTheOwner) {
  play(kThreeArenas, [](Scene& s) {
    TestSnapshot& origin = s.snapshot(s.a, s.volume);
    clone_of(s, origin);
    remove_and_settle(s, origin);
    EXPECT_EQ(borrowed(s), 8U);
    s.ok(s.remove(s.b, s.volume));
    s.settle();
    EXPECT_FALSE(s.has(s.all("snapshot")));
  });
}

// The monitor checks the pins of the others at each revision.
TEST(Adoption, OtherSnapshotsAndBackupsKeepTheirPins) {
  play({}, [](Scene& s) {
    s.write(s.a, s.volume, 1, 16);
    s.snapshot(s.a, s.volume);
    TestSnapshot& origin = roll_back_to_now(s);
    s.unlink(s.b, clone_of(s, origin), 0);
    s.snapshot(s.b, s.volume);
    s.snapshot(s.b, s.volumes().front());
    remove_and_settle(s, origin);
    EXPECT_EQ(borrowed(s), 16U);
    EXPECT_EQ(pinned(s), 24U);
    s.write(s.a, s.volume, 0, 8);
    s.reuse_free_blocks(s.a);
  });
}

TEST(Adoption, AShortPieceOfAnExtentStaysBorrowed) {
  play(kThreeArenas, [](Scene& s) {
    s.unlink(s.a, s.volume, 0);
    s.write(s.a, s.volume, 0, 200);
    TestSnapshot& origin = s.snapshot(s.a, s.volume);
    clone_of(s, origin);
    change_blocks(s, s.a, s.volume, 20, 63, FileChange::Kind::kPunch);
    change_blocks(s, s.a, s.volume, 100, 64, FileChange::Kind::kPunch);
    remove_and_settle(s, origin);
    EXPECT_EQ(pinned(s), 136 + sum_blocks(s));
    s.unlink(s.a, s.volume, 0);
    await_pinned(s, 0);
  });
}

TEST(Adoption, AFileMayOwnAndBorrowTheSameSumBlock) {
  const auto scrub = [](daemon::NodeConfig& config) {
    config.scrub = cluster::scrub::Options{.interval = 2s};
  };
  scenario({.device_bytes = 48 * kMiB, .configure = scrub}, [](Cluster& cluster) {
    Scene s(cluster, 2, {});
    s.write(s.a, s.volume, 0, 200);
    TestSnapshot& origin = roll_back_to_now(s);
    change_blocks(s, s.a, clone_of(s, origin), 100, 100, FileChange::Kind::kPunch);
    remove_and_settle(s, origin);
    rt::sleep_for(10s);
    EXPECT_EQ(pinned(s), 101U);
    EXPECT_EQ(s.retained_blocks(), 100U);
    change_blocks(s, s.a, s.volume, 100, 100, FileChange::Kind::kPunch);
    s.await("the free of the sum block", [&] { return s.retained_blocks() == 101; });
    s.finish();
  });
}

TEST(Adoption, AWriterOnAFullDeviceWaitsForIt) {
  play({}, [](Scene& s) {
    s.write(s.a, s.volume, 0, 150);
    TestSnapshot& origin = s.snapshot(s.a, s.volume);
    TestVolume& clone = clone_of(s, origin);
    remove_and_settle(s, origin);
    s.unlink(s.a, s.volume, 0);
    for (std::uint64_t block = 0; block < 150; block += 10) change_blocks(s, s.b, clone, block, 10);
    EXPECT_EQ(pinned(s), 0U);
  });
}

TEST(Adoption, TheNodeThatWritesAFileAdoptsItsBlocks) {
  play(kThreeArenas, [](Scene& s) {
    TestSnapshot& origin = roll_back_to_now(s);
    s.write(s.b, s.volume, 0, 1, /*sync=*/false);
    unsigned by_a = 0;
    s.a.before_write = [&](const meta::Txn& txn) {
      if (changes(txn, s.all("i")) || changes(txn, s.all("want"))) ++by_a;
    };
    remove_and_settle(s, origin);
    s.a.before_write = {};
    EXPECT_EQ(by_a, 0U);
    EXPECT_EQ(pinned(s), 0U);
  });
}

TEST(Adoption, TheFilesOfAFencedNodeStayAsTheyAreForAWhile) {
  play(kThreeArenas, [](Scene& s) {
    TestSnapshot& origin = roll_back_to_now(s);
    s.write(s.b, s.volume, 0, 1);
    s.b.crash_for(70s);
    remove_and_settle(s, origin);
    EXPECT_EQ(pinned(s), 7U);
    await_pinned(s, 0);
    EXPECT_FALSE(s.b.up());
  });
}

TEST(Adoption, ASlowRejoinLosesNoWrite) {
  scenario({.rejoin = true, .operation_limit = 60s}, [](Cluster& cluster) {
    using Operation = meta::ControlOperation;
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    meta::ControlRequest request{
        .operation = Operation::kCreateSnapshot, .name = "s", .volume = a.create_volume("v")};
    a.put("v/file", "old");
    request.snapshot = a.control(request).snapshots.at(0).id;
    request.operation = Operation::kRollbackVolume;
    request.discard = true;
    ASSERT_EQ(a.control(request).error, 0);
    rt::sleep_for(1s);
    const File file = b.open("v/file", O_RDWR);
    ASSERT_EQ(b.write(file, 0, "new"), 0);
    b.kv().set_partitioned(true);
    rt::sleep_for(5s);
    ASSERT_EQ(
        a.control({.operation = Operation::kRemoveSnapshot, .snapshot = request.snapshot}).error,
        0);
    const auto delayed = std::make_shared<bool>();
    b.host().after_read = [delayed, key = cluster.keys().inode(file.ino)](const meta::RangeOp& op) {
      if (op.key == key && !std::exchange(*delayed, true)) rt::sleep_for(15s);
    };
    b.kv().set_partitioned(false);
    b.await_rejoin(1);
    EXPECT_TRUE(*delayed);
    EXPECT_EQ(b.fsync(file), 0);
    EXPECT_EQ(a.get("v/file"), "new");
  });
}

TEST(Adoption, PinsOutlastTheReadsInFlight) {
  play(kThreeArenas, [](Scene& s) {
    TestSnapshot& origin = roll_back_to_now(s);
    {
      const block::Space::ReadGuard read(s.b.node().space());
      s.unlink(s.b, s.volume, 0);
      s.ok(s.remove(s.a, origin));
      rt::sleep_for(2s);
      EXPECT_EQ(pinned(s), 8U);
    }
    await_pinned(s, 0);
  });
}

TEST(Adoption, ACloneThatIsBeingLoadedKeepsAllPins) {
  play({}, [](Scene& s) {
    TestSnapshot& origin = roll_back_to_now(s);
    s.unlink(s.a, s.volume, 0);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("i"));
    const auto load = s.begin([&] { return s.clone(s.b, s.new_volume(), origin); });
    barrier.await(s);
    s.ok(s.remove(s.a, origin));
    rt::sleep_for(1s);
    EXPECT_EQ(pinned(s), 8U);
    barrier.open();
    s.ok(s.join(load));
    await_pinned(s, 0);
  });
}

TEST(Adoption, ACloneThatGoesDuringAPassCausesAnother) {
  play({}, [](Scene& s) {
    TestSnapshot& origin = roll_back_to_now(s);
    TestVolume& clone = clone_of(s, origin);
    const Barrier barrier(s.a, Barrier::kAfterRead, s.all("snapmap"));
    s.ok(s.remove(s.a, origin));
    barrier.await(s);
    s.ok(s.remove(s.b, clone));
    s.await("the removal", [&] { return s.monitor().list(s.all("clone")).size() == 1; });
    barrier.open();
    s.settle();
    EXPECT_EQ(pinned(s), 0U);
  });
}

TEST(Adoption, AScanFindsExtentsThatMoveIntoTheInodeBeforeACompaction) {
  play(kThreeArenas, [](Scene& s) {
    for (std::uint64_t n = 0; n <= meta::kInlineExtents; ++n)
      s.ok(s.change(s.a, s.volume, {.first = (10 + 2 * n) * kBlock, .sectors = kBlock}));
    TestSnapshot& origin = s.snapshot(s.a, s.volume);
    TestVolume& clone = clone_of(s, origin);
    s.ok(s.verify(s.a, clone));  // so that only the scan reads its inodes from now on
    const Barrier barrier(s.a, Barrier::kAfterRead, s.cluster().keys().family_inodes(clone.id));
    s.ok(s.remove(s.a, origin));
    barrier.await(s);
    change_blocks(s, s.b, clone, 8, 0, FileChange::Kind::kTruncate);
    ASSERT_TRUE(s.cluster().etcd().compact(s.cluster().etcd().revision()));
    barrier.open();
    s.settle();
    EXPECT_EQ(pinned(s), 8U);
  });
}

TEST(Adoption, AScanOfALargeFileSurvivesACompactionAfterEachRecord) {
  scenario({}, [](Cluster& cluster) {
    constexpr std::uint64_t kRecords = 600;
    const meta::Keys keys("other");
    const Ino file(Family{9}, 1);
    const auto key = [&](std::uint64_t n) { return meta::extents_key(keys, file, {n, true}); };
    const auto extent = [](std::uint64_t n) {
      return meta::Extent{n, 1 + 2 * n, 1, meta::Extent::kBorrowed};
    };
    const auto store = [&](const meta::KvOp& op) {
      EXPECT_TRUE(cluster.etcd().txn({.success = {op}}).done());
    };
    store(meta::PutOp{keys.inode(file),
                      encode(meta::Inode{.mode = S_IFREG, .external_extents = true})});
    for (std::uint64_t n = 0; n < kRecords; ++n)
      store(meta::PutOp{key(n), meta::encode_extents({extent(n)})});

    std::multiset<std::uint64_t> seen;
    const auto visit = [&](const fs::BorrowedRecord& record) -> Result<void> {
      for (const meta::Extent& e : record.extents) seen.insert(e.file_block);
      if (record.may_repeat) return {};
      if (seen.size() == 256) {  // the last record of the first page takes the next one's extent
        store(meta::PutOp{key(255), meta::encode_extents({extent(255), extent(256)})});
        store(meta::DeleteOp{key(256)});
      }
      store(meta::PutOp{keys.super()});
      return cluster.etcd().compact(cluster.etcd().revision());
    };
    Mount& a = cluster.mount("a");
    const volume::Catalog catalog(a.kv(), keys, [] { return Result<void>(); });
    const std::array families{volume::FamilyRange{Family{9}, Family{10}}};
    fs::Task task;
    EXPECT_EQ(a.call("scan", [&] { return fs::BorrowedScan(catalog, task, visit).run(families); }),
              0);
    for (std::uint64_t n = 0; n < kRecords; ++n) EXPECT_EQ(seen.count(n), n == 255 ? 2U : 1U) << n;
  });
}

// The check at the end finds a borrowed block without a pin.
TEST(Adoption, ALostCloneKeyCostsNoPin) {
  scenario({}, [](Cluster& cluster) {
    using Operation = meta::ControlOperation;
    Mount& a = cluster.mount("a");
    const VolumeId volume = a.create_volume("v");
    for (const char* path : {"v/kept", "v/dropped"}) a.put(path, "data");
    const SnapshotId origin =
        a.control({.operation = Operation::kCreateSnapshot, .name = "s", .volume = volume})
            .snapshots.at(0)
            .id;
    std::string key;
    for (const char* name : {"first", "second"}) {
      const meta::ControlReply reply = a.control({.operation = Operation::kCloneVolume,
                                                  .parent = kRootIno,
                                                  .name = name,
                                                  .snapshot = origin});
      key = meta::VolumeKeys(cluster.keys()).clone(origin, reply.volumes.at(0).id);
    }
    EXPECT_EQ(a.unlink("first/dropped"), 0);
    EXPECT_TRUE(cluster.etcd().txn({.success = {meta::DeleteOp{key}}}).done());
    EXPECT_EQ(a.control({.operation = Operation::kRemoveSnapshot, .snapshot = origin}).error, 0);
    rt::sleep_for(10s);
    EXPECT_TRUE(cluster.etcd().txn({.success = {meta::PutOp{key}}}).done());
  });
}

// The random workload's files are too small for sum blocks and extent records.
void change_images_with_a_fault(Scene& s, Fault fault) {
  constexpr std::uint64_t kImageBlocks = 256;  // VolumeBed reads no more
  s.write(s.a, s.volume, 0, kImageBlocks);
  for (std::uint64_t block = 0; block < 2 * meta::kInlineExtents; block += 2)
    s.ok(s.change(
        s.a, s.volume,
        {.kind = FileChange::Kind::kPunch, .first = (block + 1) * kBlock, .sectors = kBlock}));
  TestSnapshot& origin = s.snapshot(s.a, s.volume);
  const std::array volumes{&s.volume, &clone_of(s, origin), &clone_of(s, origin)};
  remove_and_settle(s, origin);
  Trap trap(s, s.a, s.b, fault, 1 + static_cast<unsigned>(random_below(80)));
  for (std::size_t n = 0; n < 12; ++n, rt::sleep_for(up_to(2s))) {
    const FileChange change{
        .kind = random_below(2) == 0 ? FileChange::Kind::kWrite : FileChange::Kind::kPunch,
        .first = random_below(kImageBlocks - 100) * kBlock,
        .sectors = (1 + random_below(n % 3 == 2 ? 10 : 100)) * kBlock};
    if (const int error = s.change(s.host(n % 2), *volumes.at(n % 3), change); !is_explained(error))
      s.ok(error);
  }
  trap.finish();
  rt::sleep_for(5s);  // for a fence
  for (TestVolume* volume : {volumes[0], volumes[1]}) s.ok(s.remove(s.b, *volume));
  await_pinned(s, 0);
}

TEST(Adoption, TheLastOfSeveralImagesOwnsItsBlocksAfterAnyFault) {
  const auto small_steps = [](daemon::NodeConfig& config) { config.fs.step_changes = 8; };
  for (std::uint64_t seed = 0; seed < kFaultNames.size(); ++seed)
    scenario({.seed = seed,
              .device_bytes = 96 * kMiB,
              .in_place = seed % 4 == 3,
              .configure = small_steps},
             [seed](Cluster& cluster) {
               Scene s(cluster, 2, {});
               change_images_with_a_fault(s, static_cast<Fault>(seed));
               s.finish();
             });
}

TEST(Adoption, ItBeginsWithTheUpgrade) {
  play({.without_features = meta::kFeatureAdoption}, [](Scene& s) {
    remove_and_settle(s, roll_back_to_now(s));
    s.write(s.a, s.volume, 0, 2);
    rt::sleep_for(10s);
    EXPECT_EQ(borrowed(s), 6U);
    EXPECT_EQ(pinned(s), 8U);
    set_features(s.cluster(), meta::kKnownFeatures);
    await_pinned(s, 0);
  });
}

}  // namespace
}  // namespace etcfs::sim
