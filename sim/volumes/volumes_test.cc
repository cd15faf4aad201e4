// Directed scenarios for the races in models/snapshots.pml and models/quota.pml. VolumeBed and its
// Monitor check the bytes, the quota and the space; each test only arranges one interleaving.
#include <fcntl.h>

#include "block/space/snapshot_abort.h"
#include "daemon/node.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"
#include "sim/volumes/file_ops.h"
#include "sim/volumes/scene.h"
#include "volume/metadata_count.h"

namespace etcfs::sim {
namespace {

using Kind = FileChange::Kind;
using meta::JobKind;

// A node's first write stores an allowance for the overwrite mode alone. Later ones are raises.
void store_first_allowance(Scene& s, Host& host) { s.write(host, s.volume, 0, 1); }

TEST(FileHistory, AcceptsOnlyWhatAWindowMayHaveSeen) {
  const auto life = std::make_shared<Life>();
  const std::string first = FileHistory::bytes(1, 2), second = FileHistory::bytes(2, 2);
  FileHistory history(first);
  history.complete(history.begin({.end = 2, .tag = 2, .begun = 10}), 20, life);
  EXPECT_FALSE(history.check(first, 1, 5));
  EXPECT_TRUE(history.check(second, 1, 5));
  EXPECT_FALSE(history.check(first, 15, 30));
  EXPECT_FALSE(history.check(second, 15, 30));
  EXPECT_TRUE(history.check(first, 25, 30));
  EXPECT_TRUE(history.check(second.substr(0, kSectorBytes), 25, 30));
  EXPECT_TRUE(history.check("x" + second.substr(1), 25, 30));
  life->ended = 28;
  EXPECT_FALSE(history.check(first, 25, 30));
  history.sync(*life);
  EXPECT_TRUE(history.check(first, 25, 30));
}

// --- Creation

TEST(SnapshotRace, ContainsTheDirtyDataOfAnotherNode) {
  play({}, [](Scene& s) {
    s.write(s.b, s.volume, 1, 4);
    s.b.device().set_options({.turn = 90ms});
    s.write(s.b, s.volume, 1, 6, false);
    s.snapshot(s.a, s.volume);
  });
}

// Both nodes have acknowledged. A change that returns before R must be in the snapshot, although
// its node's commits are slow.
TEST(SnapshotRace, NoChangeIsInASnapshotWithoutTheEarlierOnes) {
  const std::pair<FileChange, std::uint64_t> changes_and_sectors[] = {
      {{.sectors = 9 * kBlock}, 9 * kBlock},
      {{.kind = Kind::kTruncate, .first = kBlock}, kBlock},
      {{.kind = Kind::kZero, .sectors = 10 * kBlock}, 10 * kBlock},
      {{.kind = Kind::kUnlink}, 0}};
  for (const auto& test : changes_and_sectors)
    play({.device_bytes = 32 * kMiB}, [&](Scene& s) {
      TestVolume& other = s.new_volume();
      s.ok(s.create(s.b, other));
      s.write(s.b, s.volume, 3, 1);
      s.write(s.a, s.volume, 0, 8);
      const Barrier before_r(s.b, Barrier::kBeforeWrite, s.keys.intent(), 1);
      TestSnapshot& snapshot = s.new_snapshot(s.volume);
      const auto creation = s.begin([&] { return s.create(s.b, snapshot); });
      before_r.await(s);
      s.write(s.b, s.volume, 3, 2);
      s.write(s.b, other, 0, 1, false);
      EXPECT_EQ(s.b.node().fs().stats().dirty_bytes, kBlockBytes) << "the other volume";
      s.a.before_write = [](const meta::Txn&) { rt::sleep_for(300ms); };
      s.ok(s.change(s.a, s.volume, test.first));
      before_r.open();
      s.ok(s.join(creation));
      s.ok(s.verify(s.b, snapshot));
      EXPECT_EQ((*snapshot.contents)[0].size(), test.second * kSectorBytes);
      EXPECT_EQ((*snapshot.contents)[3].size(), 2 * kBlockBytes);
    });
}

TEST(SnapshotRace, AChangeDuringTheBacklogPrecedesTheSynchronousOnes) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    s.write(s.b, s.volume, 3, 1);
    s.write(s.a, s.volume, 1, 1);
    s.a.device().set_options({.turn = 90ms});
    s.write(s.a, s.volume, 0, 8, false);
    TestSnapshot& snapshot = s.new_snapshot(s.volume);
    const auto creation = s.begin([&] { return s.create(s.b, snapshot); });
    s.await("the intent", [&] { return s.has(s.keys.intent()); });
    rt::sleep_for(20ms);
    s.write(s.a, s.volume, 1, 2, false);
    s.write(s.b, s.volume, 3, 2);
    s.ok(s.join(creation));
    s.ok(s.verify(s.b, snapshot));
    EXPECT_EQ((*snapshot.contents)[1].size(), 2 * kBlockBytes);
    EXPECT_EQ((*snapshot.contents)[3].size(), 2 * kBlockBytes);
  });
}

TEST(SnapshotRace, AFileLockEndsWithItsNodeAndLeavesNoKey) {
  play({}, [](Scene& s) {
    const std::string path = s.volume.name + "/.snapshots/" + s.snapshot(s.a, s.volume).name + "/a";
    const auto flock = [&](Host& host, fs::LockRequest::Type type, bool wait) {
      return host.run("flock", [&](fs::Filesystem& fs) -> Result<void> {
        ETCFS_TRY(const Ino ino, resolve(fs, kRootIno, path));
        ETCFS_TRY(const fs::OpenReply open, fs.open({}, ino, O_RDONLY));
        return fs.setlk({}, ino, open.handle,
                        {.kind = fs::LockRequest::Kind::kFlock, .type = type, .owner = 1}, wait);
      });
    };
    using enum fs::LockRequest::Type;
    for (const SimFault fault : {SimFault::kLoseReply, SimFault::kLate}) {
      s.a.before_write = [&s, fault, sent = false](const meta::Txn& txn) mutable {
        if (changes(txn, s.all("plock")) && !std::exchange(sent, true)) s.a.kv().fail_txn(1, fault);
      };
      EXPECT_TRUE(flock(s.a, kWrite, false));
      rt::sleep_for(20s);
      EXPECT_EQ(flock(s.b, kRead, false).error(), Reason::kWouldBlock);
      s.a.crash_for(10s);
      EXPECT_TRUE(flock(s.b, kWrite, true));
      EXPECT_TRUE(flock(s.b, kUnlock, false));
      s.await("the lock key to go", [&] { return !s.has(s.all("plock")); });
    }
  });
}

TEST(SnapshotRace, WritesAndFreesAtEachStageOfTheCreation) {
  for (const bool reading : {false, true})
    for (const Kind kind : {Kind::kWrite, Kind::kZero, Kind::kUnlink})
      play({}, [&](Scene& s) {
        const Barrier barrier(s.b, Barrier::kAfterRead, s.all(reading ? "vfam" : "ack"));
        const auto creation = s.begin([&] { return s.create(s.b, s.new_snapshot(s.volume)); });
        barrier.await(s);
        rt::sleep_for(100ms);
        s.ok(s.change(s.a, s.volume, {.kind = kind, .sectors = 8 * kBlock, .sync = true}));
        s.write(s.a, s.volume, 0, 8);
        if (reading) s.reuse_free_blocks(s.a);
        barrier.open();
        s.ok(s.join(creation));
        s.write(s.a, s.volume, 0, 8);
        s.reuse_free_blocks(s.b);
      });
}

TEST(SnapshotRace, AWriteInPlaceIsInFlightAtTheFreeze) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    s.write(s.b, s.volume, 3, 1);
    for (std::size_t file = 0; file < 3; file++) s.write(s.a, s.volume, file, 8);
    s.a.device().set_options({.turn = 90ms});
    for (std::size_t file = 0; file < 3; file++) {
      s.begin([&s, file] {
        for (int round = 0; round < 6; round++) s.write(s.a, s.volume, file, 8);
        return 0;
      });
      rt::sleep_for(30ms);
    }
    s.snapshot(s.b, s.volume);
    for (std::size_t file = 0; file < 3; file++) s.join(file);
  });
}

// `node` overwrites and deletes file 0 after R, but before it has learned of R. `while_frozen` runs
// once the intent has been put.
void change_before_news_of_r(Scene& s, Host& coordinator, Host& node,
                             const std::function<void(const Barrier& before_r)>& while_frozen) {
  const Barrier before_r(coordinator, Barrier::kBeforeWrite, s.keys.intent(), 1);
  const Barrier after_r(coordinator, Barrier::kAfterRead, s.all("vfam"));
  const auto creation = s.begin([&] { return s.create(coordinator, s.new_snapshot(s.volume)); });
  while_frozen(before_r);
  before_r.await(s);
  const Barrier news(node, Barrier::kAfterRead, s.all("job"));
  before_r.open();
  after_r.await(s);
  s.write(node, s.volume, 0, 4);
  rt::sleep_for(200ms);
  const std::uint64_t retained = s.retained_blocks();
  s.unlink(node, s.volume, 0);
  rt::sleep_for(200ms);
  EXPECT_EQ(s.retained_blocks(), retained + 8);
  news.open();
  after_r.open();
  s.ok(s.join(creation));
}

TEST(SnapshotRace, ChangesAfterRThatPrecedeTheNewsOfR) {
  for (const bool claims_while_frozen : {false, true})
    play({}, [&](Scene& s) {
      s.write(claims_while_frozen ? s.b : s.a, s.volume, 1, 1);
      change_before_news_of_r(s, s.b, s.a, [&](const Barrier& before_r) {
        before_r.await(s);
        s.write(s.a, s.volume, 0, 8);
      });
    });
}

TEST(SnapshotRace, ANodeJoinsOrRestartsAfterR) {
  for (const bool joins : {false, true})
    play({}, [&](Scene& s) {
      if (joins) s.a.unmount();
      const Barrier barrier(s.b, Barrier::kAfterRead, s.all("vfam"));
      const auto creation = s.begin([&] { return s.create(s.b, s.new_snapshot(s.volume)); });
      barrier.await(s);
      s.write(s.b, s.volume, 0, 4);
      s.write(joins ? s.b : s.a, s.volume, 1, 1);
      s.a.restart_process();
      s.a.start();
      s.write(s.a, s.volume, 1, 1);
      s.write(s.a, s.volume, 0, 8);
      s.reuse_free_blocks(s.a);
      barrier.open();
      s.ok(s.join(creation));
    });
}

TEST(SnapshotRace, ASuccessorWritesBackAfterItsNodeHasAcknowledged) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    s.write(s.b, s.volume, 1, 1);
    const Barrier before_r(s.b, Barrier::kBeforeWrite, s.keys.intent(), 1);
    const auto creation = s.begin([&] { return s.create(s.b, s.new_snapshot(s.volume)); });
    before_r.await(s);
    s.ok(s.change(s.a, s.volume, {.sectors = 8 * kBlock, .mapped = true}));
    s.a.write_delay = 500ms;
    s.a.restart_process();
    s.a.wait_until_up();
    // The write is under way for as little as 20 us.
    for (const Time end = rt::now() + 2s; s.a.device().last_write().second != 8;) {
      ASSERT_LT(rt::now(), end);
      rt::sleep_for(10us);
    }
    before_r.open();
    s.ok(s.join(creation));
  });
}

TEST(SnapshotRace, ASuccessorLoadsItsArenaBeforeRAndTheJobsAfterTheEnd) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    s.write(s.b, s.volume, 1, 1);
    const Barrier before_r(s.b, Barrier::kBeforeWrite, s.keys.intent(), 1);
    const auto creation = s.begin([&] { return s.create(s.b, s.new_snapshot(s.volume)); });
    before_r.await(s);
    const Barrier arena_loaded(s.a, Barrier::kAfterRead, s.all("freed"));
    s.a.restart_process();
    arena_loaded.await(s);
    before_r.open();
    s.ok(s.join(creation));
    const Barrier reload(s.a, Barrier::kAfterRead, s.all("pin"));
    arena_loaded.open();
    reload.await(s);
    s.write(s.a, s.volume, 0, 8);
    reload.open();
  });
}

TEST(SnapshotRace, AClaimThatReadItsPinsBeforeTheIntent) {
  play({.nodes = 3, .device_bytes = 32 * kMiB}, [](Scene& s) {
    s.b.unmount();
    s.write(s.host(2), s.volume, 2, 1);
    s.b.start();
    s.b.wait_until_up();
    const Barrier barrier(s.b, Barrier::kAfterRead, s.all("pin"));
    s.a.unmount();
    const auto claim = s.begin([&] { return s.change(s.b, s.volume, {.file = 1, .sectors = 1}); });
    barrier.await(s);
    change_before_news_of_r(s, s.host(2), s.b, [&](const Barrier&) {
      rt::sleep_for(500ms);
      barrier.open();
      s.ok(s.join(claim));
    });
  });
}

TEST(SnapshotRace, ANodeSeesOneIntentFollowAnother) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    s.write(s.b, s.volume, 1, 1);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("pin"));
    const auto first = s.begin([&] { return s.create(s.b, s.new_snapshot(s.volume)); });
    barrier.await(s);
    s.write(s.a, s.volume, 0, 8);
    s.a.pause(500ms);
    barrier.open();
    s.ok(s.join(first));
    s.snapshot(s.b, s.volume);
    s.reuse_free_blocks(s.a);
  });
}

TEST(SnapshotRace, TheLateWriteOfAFencedNode) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    s.write(s.b, s.volume, 1, 1);
    s.a.device().set_options({.latency_min = 5s, .latency_max = 5s + 1ms});
    const auto write =
        s.begin([&] { return s.change(s.a, s.volume, {.sectors = 8 * kBlock, .sync = true}); });
    rt::sleep_for(100ms);
    const auto partition = s.begin([&] { return s.a.partition(12s), 0; });
    s.snapshot(s.b, s.volume);
    s.join(partition);
    s.join(write);
  });
}

TEST(SnapshotRace, AnAbortAtEachWriteOfTheCoordinator) {
  for (const char* kind : {"vfam", "snapmap", "pin", "snapname"})
    play({}, [&](Scene& s) {
      const Barrier barrier(s.a, kind[0] == 'v' ? Barrier::kAfterRead : Barrier::kBeforeWrite,
                            s.all(kind));
      const auto creation = s.begin([&] { return s.create(s.a, s.new_snapshot(s.volume)); });
      barrier.await(s);
      s.abort_creation();
      rt::sleep_for(1s);
      barrier.open();
      EXPECT_EQ(s.join(creation), EBUSY) << kind;
      EXPECT_FALSE(s.has(s.all("snapname")));
    });
}

TEST(SnapshotRace, AWriterWithoutSpaceAbortsTheCreation) {
  play({}, [](Scene& s) {
    s.write(s.a, s.volume, 1, 150);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("pin"));
    const auto creation = s.begin([&] { return s.create(s.b, s.new_snapshot(s.volume)); });
    barrier.await(s);
    s.unlink(s.a, s.volume, 1);
    const auto write = s.begin([&] {
      return s.change(s.a, s.volume, {.file = 2, .sectors = 150 * kBlock, .sync = true});
    });
    s.await("the abort", [&] { return !s.has(s.keys.intent()); });
    barrier.open();
    EXPECT_EQ(s.join(creation), EBUSY);
    s.ok(s.join(write));
  });
}

TEST(SnapshotRace, TheIntentOfThePreviousProcessArrivesLate) {
  play({}, [](Scene& s) {
    const auto create = [&] { return s.create(s.a, s.new_snapshot(s.volume)); };
    EXPECT_EQ(s.interrupt(s.a, s.keys.intent(), create), kInterrupted);
    EXPECT_TRUE(s.has(s.keys.snapshot_counter()));
    EXPECT_FALSE(s.has(s.all("job")));
  });
}

TEST(SnapshotRace, PinsOfAnAbortedSnapshotArriveLate) {
  play({}, [](Scene& s) {
    const auto create = [&] { return s.create(s.a, s.new_snapshot(s.volume)); };
    EXPECT_EQ(s.interrupt(s.a, s.all("pin"), create), kInterrupted);
  });
}

TEST(SnapshotRace, AnotherNodeFinishesTheJobsOfADeadOne) {
  for (const bool removal : {false, true})
    play({.device_bytes = 32 * kMiB}, [&](Scene& s) {
      TestSnapshot& snapshot = removal ? s.snapshot(s.a, s.volume) : s.new_snapshot(s.volume);
      const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("pin"));
      s.begin([&] { return removal ? s.remove(s.a, snapshot) : s.create(s.a, snapshot); });
      barrier.await(s);
      s.a.crash_for(15s);
      s.settle();
      EXPECT_FALSE(s.a.up());
    });
}

// --- Pins

TEST(SnapshotRace, NoChangeTouchesPinnedOrBorrowedBlocks) {
  for (const Kind kind : {Kind::kWrite, Kind::kZero, Kind::kPunch, Kind::kTruncate})
    for (const bool owner : {false, true})
      play({}, [&](Scene& s) {
        TestSnapshot& snapshot = s.snapshot(s.a, s.volume);
        TestVolume& clone = s.new_volume();
        s.ok(s.clone(s.b, clone, snapshot));
        for (TestVolume* volume : {&clone, &s.volume}) {
          s.ok(s.change(owner ? s.a : s.b, *volume,
                        {.kind = kind, .first = 3, .sectors = 5 * kBlock, .sync = true}));
          s.ok(s.verify(s.b, *volume));
          s.write(s.a, *volume, 0, 8);
        }
        s.reuse_free_blocks(s.a);
        if (kind == Kind::kWrite) s.reuse_free_blocks(s.b);
      });
}

TEST(SnapshotRace, AFileWithExternalExtents) {
  play({.device_bytes = 4 * kMiB}, [](Scene& s) {
    for (std::uint64_t block = 0; block < 200; block += 2)
      s.ok(s.change(s.a, s.volume, {.file = 1, .first = block * kBlock, .sectors = kBlock}));
    TestVolume& clone = s.new_volume();
    s.ok(s.clone(s.b, clone, s.snapshot(s.b, s.volume)));
    EXPECT_TRUE(s.has(s.all("x")));
    s.write(s.b, clone, 1, 30);
    s.snapshot(s.a, clone);
    for (TestVolume* volume : {&clone, &s.volume})
      s.ok(s.change(s.a, *volume, {.kind = Kind::kTruncate, .file = 1, .first = 9}));
    s.reuse_free_blocks(s.a);
  });
}

// --- Removal

// Node b is reading the snapshot, or stands at a barrier after a read of `kind`, while node a
// removes the snapshot and reuses its blocks.
void read_across_removal(std::string_view kind) {
  play({}, [&](Scene& s) {
    const bool opening = kind == "snapmap";
    TestSnapshot& snapshot = s.snapshot(s.a, s.volume);
    s.unlink(s.a, s.volume, 0);
    if (!opening) s.ok(s.verify(s.b, snapshot));
    const Barrier barrier(s.b, Barrier::kAfterRead, s.all(kind));
    if (!opening) s.b.device().set_options({.latency_min = 2s, .latency_max = 2s + 1ms});
    const auto read = s.begin([&] { return s.verify(s.b, snapshot); });
    if (opening) barrier.await(s);
    rt::sleep_for(20ms);
    s.b.device().set_options({});
    s.ok(s.remove(s.a, snapshot));
    rt::sleep_for(500ms);
    s.reuse_free_blocks(s.a);
    rt::sleep_for(2s);
    barrier.open();
    const int error = s.join(read);
    EXPECT_TRUE(kind == "job" ? error == 0 : error == ENOENT || error == ESTALE) << error;
  });
}

TEST(SnapshotRace, AnOpenAcrossTheRemoval) { read_across_removal("snapmap"); }
TEST(SnapshotRace, AReadAcrossTheRemoval) { read_across_removal("no barrier"); }
TEST(SnapshotRace, AReadOfANodeThatLagsBehindTheRemoval) { read_across_removal("job"); }

TEST(SnapshotRace, AReadOfANodeThatIsFencedMeanwhile) {
  play({}, [](Scene& s) {
    TestSnapshot& snapshot = s.snapshot(s.a, s.volume);
    s.unlink(s.a, s.volume, 0);
    s.ok(s.verify(s.b, snapshot));
    s.b.device().set_options({.latency_min = 8s, .latency_max = 8s + 1ms});
    const auto read = s.begin([&] { return s.verify(s.b, snapshot); });
    rt::sleep_for(20ms);
    s.b.device().set_options({});
    const auto partition = s.begin([&] { return s.b.partition(12s), 0; });
    s.ok(s.remove(s.a, snapshot));
    s.settle();
    s.reuse_free_blocks(s.a);
    EXPECT_EQ(s.join(read), kInterrupted);
    s.join(partition);
  });
}

TEST(SnapshotRace, TheTokenIsZeroedBeforeThePinsGo) {
  play({}, [](Scene& s) {
    s.ok(s.remove(s.b, s.snapshot(s.a, s.volumes().front())));
    s.settle();
  });
}

TEST(SnapshotRace, SpaceReturnsInAnArenaWithoutOwnerOrWithASlowOne) {
  for (const bool owned : {false, true})
    play({.device_bytes = 128 * kMiB}, [&](Scene& s) {
      TestSnapshot& snapshot = s.snapshot(s.b, s.volume);
      s.unlink(s.a, s.volume, 0);
      rt::sleep_for(200ms);
      if (!owned) s.a.unmount();
      s.a.after_write = [&](const meta::Txn& txn) {
        if (changes(txn, s.all("ack"))) s.begin([&] { return s.a.pause(500ms), 0; });
      };
      s.ok(s.remove(s.b, snapshot));
      s.settle();
      rt::sleep_for(1s);
      s.a.after_write = {};
      EXPECT_EQ(s.monitor().unavailable_blocks(), 0U);
    });
}

// --- Clones

TEST(CloneRace, TheSnapshotIsRemovedBeforeTheCloneRegisters) {
  play({}, [](Scene& s) {
    TestSnapshot& snapshot = s.snapshot(s.a, s.volume);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("clone"));
    const auto cloning = s.begin([&] { return s.clone(s.b, s.new_volume(), snapshot); });
    barrier.await(s);
    s.ok(s.remove(s.a, snapshot));
    rt::sleep_for(500ms);
    barrier.open();
    EXPECT_EQ(s.join(cloning), ENOENT);
  });
}

TEST(CloneRace, ACloneOutlivesItsSnapshotAndItsVolume) {
  play({}, [](Scene& s) {
    TestSnapshot& snapshot = s.snapshot(s.a, s.volume);
    s.ok(s.clone(s.b, s.new_volume(), snapshot));
    s.ok(s.remove(s.a, snapshot));
    s.ok(s.remove(s.a, s.volume));
    s.settle();
    s.reuse_free_blocks(s.a);
  });
}

TEST(CloneRace, ASnapshotOfACloneOutlivesTheOrigin) {
  play({}, [](Scene& s) {
    TestSnapshot& origin = s.snapshot(s.a, s.volume);
    TestVolume& clone = s.new_volume();
    s.ok(s.clone(s.b, clone, origin));
    s.ok(s.clone(s.a, s.new_volume(), s.snapshot(s.b, clone)));
    s.ok(s.remove(s.a, origin));
    s.ok(s.remove(s.a, s.volume));
    s.ok(s.remove(s.b, clone));
    s.settle();
    s.reuse_free_blocks(s.a);
  });
}

TEST(CloneRace, ARestoredVolumeOwnsTheStagedBlocks) {
  play({}, [](Scene& s) {
    s.ok(s.restore(s.b, s.new_volume()));
    s.reuse_free_blocks(s.a);
  });
}

TEST(CloneRace, TheCloneAndTheSnapshotAreRemovedTogether) {
  for (const std::uint64_t without : {std::uint64_t{0}, meta::kFeatureAdoption})
    for (const bool clone_waits : {false, true})
      play({.without_features = without}, [&](Scene& s) {
        TestSnapshot& snapshot = s.snapshot(s.a, s.volume);
        TestVolume& clone = s.new_volume();
        s.ok(s.clone(s.b, clone, snapshot));
        const Barrier barrier = clone_waits ? Barrier(s.b, Barrier::kBeforeWrite, s.all("clone"))
                                            : Barrier(s.a, Barrier::kAfterRead, s.all("clone"));
        s.ok(clone_waits ? s.remove(s.b, clone) : s.remove(s.a, snapshot));
        barrier.await(s);
        s.ok(clone_waits ? s.remove(s.a, snapshot) : s.remove(s.b, clone));
        rt::sleep_for(2s);
        barrier.open();
        s.await("the release", [&] { return !s.has(s.all("snapshot")); });
      });
}

// Without pin chains, only the transaction that deletes the pins looks for an intent.
TEST(CloneRace, TheOriginIsReleasedWhileASnapshotOfTheCloneIsCreated) {
  for (const std::uint64_t without :
       {std::uint64_t{0}, meta::kFeatureRetention | meta::kFeatureAdoption})
    play({.without_features = without}, [](Scene& s) {
      TestSnapshot& origin = s.snapshot(s.a, s.volume);
      TestVolume& clone = s.new_volume();
      s.ok(s.clone(s.a, clone, origin));
      s.ok(s.remove(s.a, origin));
      s.settle();
      s.unlink(s.a, s.volume, 0);
      s.write(s.a, s.volume, 1, 1);
      s.settle();
      TestSnapshot& second = s.new_snapshot(clone);
      const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("pin"));
      const auto creation = s.begin([&] { return s.create(s.b, second); });
      barrier.await(s);
      s.ok(s.remove(s.a, clone));
      rt::sleep_for(2s);
      EXPECT_TRUE(s.has(s.all("pin")));
      s.reuse_free_blocks(s.a);
      barrier.open();
      const int error = s.join(creation);
      EXPECT_TRUE(error == 0 || error == ENOENT) << error;
    });
}

TEST(CloneRace, RecordsOfAnInterruptedLoadArriveLate) {
  play({}, [](Scene& s) {
    TestSnapshot& snapshot = s.snapshot(s.a, s.volume);
    EXPECT_EQ(s.interrupt(s.b, s.all("i"), [&] { return s.clone(s.b, s.new_volume(), snapshot); }),
              kInterrupted);
  });
}

// --- Quotas

// Appends single blocks to a file until EDQUOT.
int fill(Scene& s, Host& host, TestVolume& volume, std::size_t file) {
  for (std::uint64_t block = 0;; block++)
    if (const int error =
            s.change(host, volume, {.file = file, .first = block * kBlock, .sectors = kBlock}))
      return error;
}

void expect_usage(Scene& s, std::int64_t blocks) {
  rt::sleep_for(3s);
  EXPECT_EQ(s.monitor().usage(s.volume.id).blocks, blocks);
}

TEST(QuotaRace, ThreeNodesUseTheWholeLimit) {
  play({.nodes = 3, .limit = {.blocks = 200}, .device_bytes = 64 * kMiB}, [](Scene& s) {
    for (std::size_t n = 0; n < 3; n++)
      s.begin([&s, n] { return fill(s, s.host(n), s.volume, n + 1); });
    for (std::size_t n = 0; n < 3; n++) EXPECT_EQ(s.join(n), EDQUOT);
    expect_usage(s, 200);
  });
}

TEST(QuotaRace, TwoRaisesForTheSameRoom) {
  play({.limit = {.blocks = 20}, .device_bytes = 32 * kMiB}, [](Scene& s) {
    store_first_allowance(s, s.b);
    s.ok(s.change(s.a, s.volume, {.kind = Kind::kTruncate, .file = 1}));
    s.ok(s.change(s.a, s.volume, {.kind = Kind::kTruncate, .file = 3}));
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.keys.allowances(s.volume.id));
    const auto write =
        s.begin([&] { return s.change(s.b, s.volume, {.file = 3, .sectors = 12 * kBlock}); });
    barrier.await(s);
    s.write(s.a, s.volume, 1, 12);
    barrier.open();
    EXPECT_EQ(s.join(write), EDQUOT);
  });
}

TEST(QuotaRace, AnUncommittedDeletionOfAnotherNodeMakesRoom) {
  for (const Kind kind : {Kind::kUnlink, Kind::kTruncate})
    play({.limit = {.blocks = 8}, .device_bytes = 32 * kMiB}, [&](Scene& s) {
      s.ok(s.change(s.a, s.volume, {.kind = Kind::kTruncate, .file = 3}));
      s.ok(s.change(s.b, s.volume, {.kind = kind}));
      s.write(s.a, s.volume, 3, 8);
      expect_usage(s, 8);
    });
}

TEST(QuotaRace, AnIdleNodeReturnsItsAllowance) {
  play({.limit = {.blocks = 40}, .device_bytes = 32 * kMiB}, [](Scene& s) {
    EXPECT_EQ(fill(s, s.b, s.volume, 1), EDQUOT);
    expect_usage(s, 40);
  });
}

TEST(QuotaRace, ANodeIsRecalledWhileItsFreesAreUncommitted) {
  play({.limit = {.blocks = 8}, .device_bytes = 32 * kMiB}, [](Scene& s) {
    s.ok(s.resize(s.b, s.volume, {.blocks = 8}));  // b now has the locks that a resize needs
    const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("d"));
    s.unlink(s.a, s.volume, 0);
    barrier.await(s);
    rt::sleep_for(100ms);  // the deletion can be a later step than the unlink
    const auto resize = s.begin([&] { return s.resize(s.b, s.volume, {.blocks = 9}); });
    rt::sleep_for(500ms);
    s.a.crash_for(10s);
    s.ok(s.join(resize));
    expect_usage(s, 8);
  });
}

// The daemon holds an unlinked file for the kernel by an O_PATH handle, which its successor closes.
TEST(QuotaRace, ARestartedProcessReadsItsUsageBeforeItDeletesAnOrphan) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    s.write(s.a, s.volume, 1, 3);
    ASSERT_TRUE(s.a.run("retain", [&](fs::Filesystem& fs) -> Result<void> {
      ETCFS_TRY(const Ino ino, resolve(fs, kRootIno, s.volume.name + "/a"));
      ETCFS_CHECK(fs.open({}, ino, O_PATH));
      return {};
    }));
    s.unlink(s.a, s.volume, 0);
    expect_usage(s, 11);
    const Barrier usage(s.a, Barrier::kAfterRead, s.all("quota"));
    s.a.restart_process();
    usage.await(s);
    rt::sleep_for(500ms);
    usage.open();
    expect_usage(s, 3);
    s.write(s.a, s.volume, 1, 4);
    expect_usage(s, 4);
  });
}

TEST(QuotaRace, ALoweringOfThePreviousProcessArrivesLate) {
  play({.limit = {.blocks = 200}, .device_bytes = 32 * kMiB}, [](Scene& s) {
    // The successor writes before it replies to the recall.
    std::optional<Barrier> reply;
    s.ok(s.interrupt(
        s.a, s.keys.allowances(s.volume.id),
        [&] { return s.resize(s.b, s.volume, {.blocks = 199}); },
        [&] {
          reply.emplace(s.a, Barrier::kAfterRead, s.keys.recall(s.volume.id), 1);
          s.write(s.a, s.volume, 1, 4);
        }));
    const auto writer = s.begin([&] { return fill(s, s.b, s.volume, 2); });
    rt::sleep_for(2s);
    reply->open();
    EXPECT_EQ(s.join(writer), EDQUOT);
    expect_usage(s, 199);
  });
}

TEST(QuotaRace, NoNodeExceedsALoweredLimit) {
  for (const std::int64_t before : {0, 2000})
    play({.limit = {.blocks = before}, .device_bytes = 32 * kMiB}, [](Scene& s) {
      s.ok(s.resize(s.b, s.volume, {.blocks = 20}));
      EXPECT_EQ(fill(s, s.a, s.volume, 1), EDQUOT);
      expect_usage(s, 20);
    });
}

TEST(QuotaRace, ARaiseThatWasComputedBeforeAResize) {
  play({.limit = {.blocks = 2000}, .device_bytes = 32 * kMiB}, [](Scene& s) {
    s.a.unmount();
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.keys.allowances(s.volume.id), /*skip=*/1);
    const auto write = s.begin([&] { return s.change(s.b, s.volume, {.sectors = 30 * kBlock}); });
    barrier.await(s);
    const auto resize = s.begin([&] { return s.resize(s.b, s.volume, {.blocks = 20}); });
    rt::sleep_for(200ms);  // the new limit is stored, and its recall waits for b
    barrier.open();
    s.ok(s.join(resize));
    EXPECT_EQ(s.join(write), EDQUOT);
  });
}

TEST(QuotaRace, TheUsageOfAnEndedEpochStillCounts) {
  play({.limit = {.blocks = 20}, .device_bytes = 32 * kMiB}, [](Scene& s) {
    store_first_allowance(s, s.b);
    s.a.crash_for(10s);
    EXPECT_EQ(s.change(s.b, s.volume, {.sectors = 21 * kBlock}), EDQUOT);
    s.write(s.b, s.volume, 0, 20);
    expect_usage(s, 20);
  });
}

// File 0 fills the volume, and files 1 and 3 are empty. A write of node a to file 3 is refused.
constexpr FileChange kOneMoreBlock{.file = 3, .sectors = kBlock};
void play_in_full_volume(const std::function<void(Scene&)>& script) {
  play({.limit = {.blocks = 8, .inodes = 100}, .device_bytes = 32 * kMiB}, [&](Scene& s) {
    for (const std::size_t file : {1, 3})
      s.ok(s.change(s.a, s.volume, {.kind = Kind::kTruncate, .file = file}));
    EXPECT_EQ(s.change(s.a, s.volume, kOneMoreBlock), EDQUOT);
    script(s);
  });
}

TEST(QuotaRace, RepeatedRefusalsCommitNothing) {
  play_in_full_volume([](Scene& s) {
    const auto round = [&s] {
      EXPECT_EQ(s.change(s.a, s.volume, kOneMoreBlock), EDQUOT);
      EXPECT_EQ(s.change(s.a, s.volume, {.kind = Kind::kPreallocate, .file = 3, .sectors = 1}),
                EDQUOT);
      EXPECT_EQ(s.change(s.b, s.volume, {.file = 1, .sectors = kBlock}), EDQUOT);
      rt::sleep_for(1s);
    };
    round();
    unsigned commits = 0, recalls = 0;
    s.a.before_write = s.b.before_write = [&](const meta::Txn& txn) {
      commits += changes(txn, s.all("quota")) || changes(txn, s.all("give"));
      recalls += changes(txn, s.all("recall"));
    };
    round();
    EXPECT_EQ(commits, 0U);
    // Files that come and go free no blocks.
    s.unlink(s.b, s.volume, 2);
    round();
    EXPECT_EQ(recalls, 0U);
    s.a.before_write = s.b.before_write = {};
  });
}

TEST(QuotaRace, RoomThatAppearsAfterARefusalIsUsableAtOnce) {
  for (const Kind kind : {Kind::kUnlink, Kind::kTruncate, Kind::kPunch})
    for (const std::size_t host : {0, 1})
      play_in_full_volume([&](Scene& s) {
        // The second round frees data that is still dirty, on a node that has been recalled.
        for (int round = 0; round < 2; round++) {
          s.ok(s.change(s.host(host), s.volume, {.kind = kind, .sectors = 8 * kBlock}));
          s.ok(s.change(s.a, s.volume, kOneMoreBlock));
          s.ok(s.change(s.a, s.volume, {.kind = Kind::kTruncate, .file = 3}));
          s.write(s.host(host), s.volume, 0, 8, false);
          for (int i = 0; i < 2; i++) EXPECT_EQ(s.change(s.a, s.volume, kOneMoreBlock), EDQUOT);
        }
      });
}

TEST(QuotaRace, AnotherNodeTakesASpareAllowanceAfterARefusal) {
  play_in_full_volume([](Scene& s) {
    s.ok(s.resize(s.b, s.volume, {.blocks = 49}));
    rt::sleep_for(1s);
    s.write(s.b, s.volume, 1, 1);
    s.write(s.a, s.volume, 3, 40);
  });
}

TEST(QuotaRace, ScatteredWritesStopAtTheMetadataLimit) {
  constexpr std::int64_t kLimit = 1500;
  for (const Kind kind : {Kind::kWrite, Kind::kPunch, Kind::kZero})
    play({.limit = {.metadata = kLimit}, .device_bytes = 32 * kMiB}, [&](Scene& s) {
      s.ok(s.change(s.b, s.volume, {.kind = Kind::kPreallocate, .sectors = 200 * kBlock}));
      if (kind == Kind::kZero) s.write(s.b, s.volume, 0, 200);
      int error = 0;
      for (std::uint64_t block = 10; block < 200 && error == 0; block += 2)
        error = s.change(s.b, s.volume, {kind, 0, block * kBlock, kBlock, true});
      EXPECT_EQ(error, EDQUOT);
      const std::int64_t used = s.monitor().usage(s.volume.id).metadata;
      EXPECT_TRUE(used > kLimit - 64 && used <= kLimit) << used;
    });
}

TEST(QuotaRace, AnUpgradeCountsTheMetadataWhileItChanges) {
  play({.limit = {.blocks = 100}, .device_bytes = 32 * kMiB}, [](Scene& s) {
    const VolumeId id = s.volume.id;
    s.write(s.b, s.volume, 3, 2);
    meta::Volume record = *meta::decode_volume(s.monitor().list(s.keys.volume(id)).at(0).value);
    const std::int64_t limit = std::exchange(record.limit.metadata, 0);
    record.metadata_limit = meta::MetadataLimit::kUncounted;
    const meta::Txn as_before{
        .success = {meta::PutOp{s.keys.volume(id), encode(record)},
                    meta::PutOp{s.keys.folded_usage(id), encode(meta::Amount{.inodes = 1})}}};
    ASSERT_TRUE(s.cluster().etcd().txn(as_before).done());
    std::uint64_t reads = 0;
    const volume::Catalog catalog(s.a.kv(), s.cluster().keys(), [&]() -> Result<void> {
      s.ok(s.change(s.b, s.volume, {.kind = Kind::kAnnotate, .sectors = ++reads}));
      rt::sleep_for(100ms);
      return {};
    });
    ASSERT_TRUE(volume::count_metadata(s.a.kv(), catalog, id, 2 * kGiB, 5s));
    EXPECT_EQ(catalog.volume(id)->record.limit.metadata, limit);
    s.cluster().check_image();
  });
}

// --- Listings

TEST(VolumeRace, EtcdCompactsDuringAListing) {
  for (const bool snapshots : {false, true})
    play({}, [&](Scene& s) {
      s.snapshot(s.a, s.volume);
      rt::sleep_for(1s);  // until b has read the last change of the jobs
      const Barrier barrier(s.b, Barrier::kAfterRead, s.all(snapshots ? "job" : "volume"));
      const auto request =
          s.begin([&] { return snapshots ? s.list_snapshots(s.b) : s.query(s.b, {}).error; });
      barrier.await(s);
      rt::sleep_for(1s);
      SimKvServer& etcd = s.cluster().etcd();
      ASSERT_TRUE(etcd.compact(etcd.revision()));
      barrier.open();
      EXPECT_EQ(s.join(request), 0);
    });
}

}  // namespace
}  // namespace etcfs::sim
