// Directed scenarios for rollback, rename, flatten and read-only volumes (models/rollback.pml).
#include <fcntl.h>
#include <fmt/format.h>

#include "fs/filesystem.h"
#include "sim/volumes/file_ops.h"
#include "sim/volumes/scene.h"

namespace etcfs::sim {
namespace {

using ChangeOp = meta::ControlOperation;

meta::VolumeInfo volume_now(Scene& s, const std::string& name) {
  return s.query(s.b, {.parent = kRootIno, .name = name}).volumes.at(0);
}

int set_read_only(Scene& s, Host& host, bool read_only) {
  meta::ControlRequest request{.operation = ChangeOp::kSetVolume, .volume = s.volume.id};
  request.read_only = read_only;
  return s.send(host, request);
}

int rename_volume(Scene& s, Host& host, const std::string& name) {
  return s.send(host, {.operation = ChangeOp::kRenameVolume,
                       .parent = kRootIno,
                       .name = name,
                       .volume = s.volume.id});
}

int flatten(Scene& s, Host& host, const TestVolume& volume) {
  return s.send(host, {.operation = ChangeOp::kFlattenVolume, .volume = volume.id});
}

// Whether the volume accepts a change on this host, which alters no file's bytes.
int probe(Scene& s, Host& host) {
  const Result<void> done = host.run("probe", [&](fs::Filesystem& fs) -> Result<void> {
    ETCFS_TRY(const Ino root, resolve(fs, kRootIno, s.volume.name));
    return fs.setxattr({}, root, "user.probe", "x", fs::XattrMode::kAny);
  });
  return done ? 0 : reason_errno(done.error());
}

// Keeps a host from learning of new jobs.
class Lag {
 public:
  Lag(Scene& s, Host& host) {
    host.after_read = [lagging = lagging_, jobs = s.all("job")](const meta::RangeOp& op) {
      while (op.key == jobs && *lagging) rt::sleep_for(1ms);
    };
  }
  void end() const { *lagging_ = false; }

 private:
  const std::shared_ptr<bool> lagging_ = std::make_shared<bool>(true);
};

// One rollback of the scene's volume to a snapshot that has been read.
class Rollback {
 public:
  Rollback(Scene& s, const TestSnapshot& target, bool keeps = true)
      : s_(s), target_(target), name_(keeps ? fmt::format("kept{}", s.operations()) : "") {}

  int send(Host& host) const {
    meta::ControlRequest request{.operation = ChangeOp::kRollbackVolume,
                                 .name = name_,
                                 .volume = s_.volume.id,
                                 .snapshot = target_.id};
    request.discard = name_.empty();
    return s_.send(host, request);
  }

  // Whether it has happened. The kept snapshot then has every change that has returned.
  bool conclude() const {
    s_.settle();
    const VolumeId id = volume_now(s_, s_.volume.name).id;
    const bool happened = std::exchange(s_.volume.id, id) != id;
    if (!name_.empty()) {
      EXPECT_EQ(s_.has(s_.keys.snapshot_name(volume_now(s_, s_.volume.name).record.lineage_of(id),
                                             name_)),
                happened);
    }
    if (happened && !name_.empty()) {
      TestSnapshot kept{
          .name = name_, .volume = &s_.volume, .begun = kNever - 2, .done = kNever - 1};
      s_.ok(s_.verify(s_.b, kept));
    }
    for (std::size_t file = 0; happened && file < kFileNames.size(); file++)
      s_.volume.states[0].files[file] = FileHistory((*target_.contents)[file]);
    for (Host* host : {&s_.a, &s_.b}) {
      s_.ok(s_.verify(*host, s_.volume));
      EXPECT_EQ(probe(s_, *host), 0);
    }
    return happened;
  }

 private:
  Scene& s_;
  const TestSnapshot& target_;
  const std::string name_;
};

TEST(Rollback, RepeatedOnesKeepTheSettingsAndNoOrigin) {
  play({.limit = {.blocks = 99, .inodes = 20}}, [](Scene& s) {
    const VolumeId first = s.volume.id;
    for (int round = 0; round < 3; round++) {
      TestSnapshot& target = s.snapshot(s.a, s.volume);
      s.write(s.b, s.volume, round, 3, /*sync=*/false);
      const Rollback rollback(s, target, round != 1);
      s.ok(rollback.send(s.host(round % 2)));
      EXPECT_TRUE(rollback.conclude());
      s.ok(s.remove(s.a, target));
      s.settle();
      s.reuse_free_blocks(s.b);
      EXPECT_FALSE(s.has(s.all("clone")));
      EXPECT_EQ(s.monitor().list(s.all("volume")).size(), 1U);
    }
    const meta::VolumeInfo now = s.query(s.a, {.volume = first}).volumes.at(0);
    EXPECT_EQ(std::tuple(now.id, now.record.lineage, now.record.limit.blocks),
              std::tuple(s.volume.id, first, 99));
  });
}

// The write waits for a snapshot's release, which needs its node's acknowledgement. That node
// acknowledges nothing until the volume's writes have ended.
TEST(Rollback, AWriteWithoutSpaceDoesNotDelayIt) {
  play({}, [](Scene& s) {
    TestSnapshot& target = s.snapshot(s.a, s.volume);
    TestVolume& other = s.new_volume();
    s.ok(s.create(s.a, other));
    s.write(s.a, other, 1, 150);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("pin"));
    const auto creation = s.begin([&] { return s.create(s.b, s.new_snapshot(other)); });
    barrier.await(s);
    s.unlink(s.a, other, 1);
    const auto write =
        s.begin([&] { return s.change(s.a, s.volume, {.file = 2, .sectors = 150 * kBlock}); });
    rt::sleep_for(300ms);
    const Time begin = rt::now();
    const auto rollback = s.begin([&] { return s.roll_back(s.a, target, /*keep=*/false); });
    s.await("the abort", [&] { return !s.has(s.keys.intent()); });
    barrier.open();
    s.ok(s.join(rollback));
    EXPECT_LT(rt::now() - begin, 5s);
    EXPECT_EQ(s.join(creation), EBUSY);
    EXPECT_EQ(s.join(write), kRolledBack);
  });
}

TEST(Rollback, ItsNodeDiesAtEachWrite) {
  for (const auto& [kind, skip] : {std::pair{"job/change", 0},
                                   {"i", 0},
                                   {"job/create", 1},
                                   {"snapname", 0},
                                   {"lineage", 0},
                                   {"job/reclaim", 1}})
    play({}, [kind = kind, skip = skip](Scene& s) {
      const Rollback rollback(s, s.snapshot(s.a, s.volume));
      s.write(s.b, s.volume, 1, 2);
      const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all(kind), skip);
      const auto request = s.begin([&] { return rollback.send(s.a); });
      barrier.await(s);
      s.a.crash_for(10s);
      s.join(request);
      EXPECT_EQ(rollback.conclude(), kind == std::string_view("job/reclaim")) << kind;
    });
}

TEST(Rollback, ItsProcessRestartsWhileAWriteIsOnItsWay) {
  for (const char* kind : {"job/change", "snapname", "lineage"})
    play({}, [kind](Scene& s) {
      const Rollback rollback(s, s.snapshot(s.a, s.volume));
      s.write(s.b, s.volume, 1, 2);
      s.interrupt(s.a, s.all(kind), [&] { return rollback.send(s.a); });
      EXPECT_EQ(rollback.conclude(), kind == std::string_view("lineage")) << kind;
    });
}

TEST(Rollback, EtcdIsAwayAtEachWrite) {
  for (const Nanos outage : {1s, 8s})  // the TTL is 3 s
    for (const bool applied : {false, true}) {
      bool reached = true;
      for (unsigned nth = 1; std::exchange(reached, false); nth++)
        scenario({.seed = 1, .device_bytes = 32 * kMiB}, [&](Cluster& cluster) {
          SCOPED_TRACE(fmt::format("{} s at write {}, applied: {}", outage / 1s, nth, applied));
          Scene s(cluster, 2, {});
          TestSnapshot& target = s.snapshot(s.a, s.volume);
          s.write(s.b, s.volume, 1, 2, /*sync=*/false);
          reached = s.with_outage(nth, applied, outage, [&] {
            EXPECT_EQ(s.roll_back(s.a, target, /*keep=*/true), 0) << s.last_message();
            s.settle();
          });
          for (Host* host : {&s.a, &s.b})
            EXPECT_EQ(std::pair(probe(s, *host), host->exits()), std::pair(0, 0U));
          s.finish();
        });
    }
}

TEST(Rollback, AChangeIsRefusedOrKept) {
  play({}, [](Scene& s) {
    const Rollback rollback(s, s.snapshot(s.a, s.volume));
    const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("snapname"));
    const auto request = s.begin([&] { return rollback.send(s.a); });
    barrier.await(s);
    EXPECT_EQ(probe(s, s.b), EROFS);
    barrier.open();
    s.ok(s.join(request));
    EXPECT_TRUE(rollback.conclude());
  });
}

TEST(Rollback, TheKeptSnapshotCannotBeRemovedBeforeTheStep) {
  play({}, [](Scene& s) {
    const Rollback rollback(s, s.snapshot(s.a, s.volume));
    const Barrier loading(s.a, Barrier::kBeforeWrite, s.all("i"));
    const auto request = s.begin([&] { return rollback.send(s.a); });
    s.await("the snapshot", [&] { return s.has(s.all("job/temporary")); });
    const auto kept = s.query(s.b, {.operation = ChangeOp::kListSnapshots}).snapshots.at(1);
    EXPECT_EQ(s.send(s.b, {.operation = ChangeOp::kRemoveSnapshot, .snapshot = kept.id}), EBUSY);
    loading.open();
    s.ok(s.join(request));
    EXPECT_TRUE(rollback.conclude());
  });
}

TEST(Rollback, AResizeWaitsAndReachesTheNewVolume) {
  play({}, [](Scene& s) {
    const Rollback rollback(s, s.snapshot(s.a, s.volume), /*keeps=*/false);
    const Barrier resizing(s.b, Barrier::kBeforeWrite, s.all("volume"));
    const Barrier loading(s.a, Barrier::kBeforeWrite, s.all("i"));
    const auto resize = s.begin([&] { return s.resize(s.b, s.volume, {.blocks = 99}); });
    resizing.await(s);
    const auto request = s.begin([&] { return rollback.send(s.a); });
    loading.await(s);
    resizing.open();
    rt::sleep_for(1s);
    loading.open();
    s.ok(s.join(request));
    s.ok(s.join(resize));
    EXPECT_TRUE(rollback.conclude());
    EXPECT_EQ(volume_now(s, s.volume.name).record.limit.blocks, 99);
  });
}

// The node has read the volume's number, and the rollback then replaces and deletes that volume.
TEST(Rollback, ARequestThatItOvertakesReachesTheNewVolume) {
  for (const ChangeOp operation :
       {ChangeOp::kCreateSnapshot, ChangeOp::kFlattenVolume, ChangeOp::kResizeVolume})
    play({}, [operation](Scene& s) {
      TestSnapshot& target = s.snapshot(s.a, s.volume);
      s.ok(s.roll_back(s.a, target, /*keep=*/false));
      s.settle();
      const Barrier barrier(s.b, Barrier::kAfterRead, s.all("lineage"));
      const auto request = s.begin([&] {
        return s.send(s.b, {.operation = operation, .name = "late", .volume = s.volume.id});
      });
      barrier.await(s);
      s.ok(s.roll_back(s.a, target, /*keep=*/false));
      s.settle();
      barrier.open();
      EXPECT_EQ(s.join(request), 0) << s.last_message();
    });
}

// After ESTALE the kernel resolves the path again, whereas ENOENT reaches the program.
TEST(Rollback, AChangeThatGetsItsLockAfterTheDeletionIsStale) {
  for (const bool renames : {false, true})
    play({}, [renames](Scene& s) {
      TestSnapshot& target = s.snapshot(s.a, s.volume);
      rt::sleep_for(1s);
      const auto change = [renames, old = Ino(s.volume.id, 0)](fs::Filesystem& fs) -> Result<void> {
        if (renames) return fs.rename({}, old, "a", old, "b", fs::RenameMode::kReplace, false);
        ETCFS_CHECK(fs.mkdir({}, old, "new", 0755));
        return {};
      };
      const Barrier locking(s.b, Barrier::kBeforeWrite, "");
      const auto request = s.begin([&] { return reason_errno(s.b.run("change", change).error()); });
      locking.await(s);
      s.ok(s.roll_back(s.a, target, /*keep=*/false));
      s.settle();
      locking.open();
      EXPECT_EQ(s.join(request), ESTALE) << renames;
    });
}

TEST(Rollback, ANodeThatLagsSeesAllOfTheOldStateAndThenNothing) {
  play({}, [](Scene& s) {
    const Rollback rollback(s, s.snapshot(s.a, s.volume), /*keeps=*/false);
    const Ino root(s.volume.id, 0);
    const auto look = [&](fs::Filesystem& fs) -> Result<void> {
      ETCFS_CHECK(resolve(fs, root, "a"));
      return {};
    };
    const Lag lag(s, s.b);
    const auto request = s.begin([&] { return rollback.send(s.a); });
    s.await("the step", [&] { return s.has(s.all("lineage")); });
    // The request's end leaves the old volume to the job.
    s.a.restart_process();
    s.join(request);
    rt::sleep_for(2s);
    EXPECT_TRUE(s.b.run("look", look));
    lag.end();
    EXPECT_TRUE(rollback.conclude());
    EXPECT_EQ(s.b.run("look", look).error(), Reason::kVolumeRemoved);
  });
}

TEST(Rollback, ARemovalWaitsForTheSnapshotOfTheOldState) {
  play({}, [](Scene& s) {
    TestSnapshot& target = s.snapshot(s.a, s.volume);
    TestSnapshot& late = s.new_snapshot(s.volume);
    const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("snapname"));
    const auto creation = s.begin([&] { return s.create(s.a, late); });
    barrier.await(s);
    s.ok(Rollback(s, target, /*keeps=*/false).send(s.b));
    const auto removal =
        s.begin([&] { return s.remove(s.b, s.volume, Scene::Snapshots::kRemove); });
    rt::sleep_for(2s);
    barrier.open();
    s.ok(s.join(creation));
    s.ok(s.join(removal));
    s.settle();
    EXPECT_FALSE(s.has(s.all("snapname")));
  });
}

TEST(Rename, ItsNodeDiesOrAResizeOverlaps) {
  for (const bool dies : {false, true})
    play({}, [dies](Scene& s) {
      const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("volume"));
      const auto rename = s.begin([&] { return rename_volume(s, s.a, "other"); });
      barrier.await(s);
      const auto resize = s.begin([&] { return s.resize(s.b, s.volume, {.blocks = 99}); });
      rt::sleep_for(200ms);
      dies ? s.a.crash_for(10s) : barrier.open();
      EXPECT_EQ(s.join(rename), dies ? kInterrupted : 0);
      s.ok(s.join(resize));
      if (!dies) s.volume.name = "other";
      EXPECT_EQ(volume_now(s, s.volume.name).record.limit.blocks, 99);
    });
}

TEST(ReadOnly, TheCommandWaitsForANodeThatLags) {
  play({}, [](Scene& s) {
    for (const bool read_only : {true, false}) {
      const Lag lag(s, s.b);
      bool returned = false;
      const auto request = s.begin([&] {
        const int error = set_read_only(s, s.a, read_only);
        returned = true;
        return error;
      });
      rt::sleep_for(1s);
      EXPECT_FALSE(returned);
      lag.end();
      s.ok(s.join(request));
      EXPECT_EQ(probe(s, s.b), read_only ? EROFS : 0);
    }
  });
}

TEST(ReadOnly, AcceptedDataIsDurableAndNewProcessesRefuseMore) {
  play({}, [](Scene& s) {
    s.ok(s.change(s.b, s.volume, {.file = 1, .sectors = 2 * kBlock}));
    s.ok(set_read_only(s, s.a, true));
    EXPECT_EQ(s.monitor().usage(s.volume.id).blocks, 10);
    s.a.restart_process();
    s.b.crash_for(1s);
    rt::sleep_for(10s);
    for (Host* host : {&s.a, &s.b}) EXPECT_EQ(probe(s, *host), EROFS);
  });
}

TEST(ReadOnly, TheCommandWaitsForAWriteThatHasBegun) {
  play({.limit = {.blocks = 99}}, [](Scene& s) {
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.keys.allowances(s.volume.id));
    const auto write =
        s.begin([&] { return s.change(s.b, s.volume, {.first = 8 * kBlock, .sectors = kBlock}); });
    barrier.await(s);
    const auto request = s.begin([&] {
      const int error = set_read_only(s, s.a, true);
      EXPECT_EQ(s.monitor().usage(s.volume.id).blocks, 9);
      return error;
    });
    rt::sleep_for(2s);
    barrier.open();
    s.ok(s.join(request));
    s.ok(s.join(write));
  });
}

TEST(Flatten, ItEndsTheDependenceWhileAnotherNodeWrites) {
  for (const bool dies : {false, true})
    play({}, [dies](Scene& s) {
      s.write(s.a, s.volume, 3, 5);
      TestSnapshot& origin = s.snapshot(s.a, s.volume);
      TestVolume& clone = s.new_volume();
      s.ok(s.clone(s.a, clone, origin));
      s.ok(s.remove(s.a, origin));
      s.settle();
      s.write(s.b, clone, 0, 2, /*sync=*/false);
      if (dies) {
        const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("i"));
        const auto request = s.begin([&] { return flatten(s, s.a, clone); });
        barrier.await(s);
        s.a.crash_for(10s);
        EXPECT_EQ(s.join(request), kInterrupted);
        EXPECT_TRUE(s.has(s.all("clone")));
        s.a.wait_until_up();  // it has the only arena
      }
      const auto request = s.begin([&] { return flatten(s, s.a, clone); });
      s.ok(s.change(s.b, clone, {.file = 3, .first = 3, .sectors = 9}));
      s.ok(s.join(request));
      s.settle();
      EXPECT_FALSE(s.has(s.all("snapshot")));
      s.ok(s.remove(s.a, s.volume));
      s.reuse_free_blocks(s.b);
    });
}

// Node A is fenced while its background work has an uncommitted step, and a program changes names.
TEST(VolumeRejoin, BackgroundWorkCostsNoChangeOfAProgram) {
  for (const bool flattens : {true, false})
    scenario({.rejoin = true, .operation_limit = 60s}, [flattens](Cluster& cluster) {
      Mount &a = cluster.mount("a"), &b = cluster.mount("b");
      meta::ControlRequest request{
          .operation = ChangeOp::kCreateVolume, .parent = kRootIno, .name = "v"};
      request.volume = a.control(request).volumes.at(0).id;
      a.put("v/file", "data");
      request.operation = ChangeOp::kCreateSnapshot;
      request.snapshot = a.control(request).snapshots.at(0).id;
      request.operation = ChangeOp::kRollbackVolume;
      request.read_only = request.discard = true;
      if (flattens) {
        ASSERT_EQ(a.control(request).error, 0);
        request = {.operation = ChangeOp::kFlattenVolume, .volume = request.volume};
      }
      ASSERT_EQ(a.mkdir("d"), 0);
      a.put("d/old", "old");
      ASSERT_EQ(a.syncfs(), 0);  // or its writeback would be taken for the background work
      rt::sleep_for(1s);
      const auto cut = std::make_shared<bool>();
      a.host().before_write = [&a, cut, usage = cluster.keys().all("quota"),
                               tree = cluster.keys().all("i"), jobs = cluster.keys().all("job"),
                               flattens](const meta::Txn& txn) {
        const bool due =
            changes(txn, tree) && (flattens || (changes(txn, usage) && !changes(txn, jobs)));
        if (due && !std::exchange(*cut, true)) a.kv().set_partitioned(true);
      };
      a.spawn([&a, request] {
        (void)a.call("control", [&]() -> Result<void> {
          ETCFS_TRY(const fs::OpenReply session, a.fs().opendir(kRootIno));
          return a.fs().submit_control(session.handle, meta::encode(request));
        });
      });
      while (!*cut) rt::sleep_for(1ms);
      EXPECT_EQ(a.rename("d/old", "d/new"), 0);
      rt::sleep_for(5s);
      a.kv().set_partitioned(false);
      a.await_rejoin(1);
      EXPECT_EQ(a.syncfs(), 0) << flattens;
      EXPECT_EQ(std::pair(b.get("d/new"), b.get("v/file")),
                (std::pair<std::string, std::string>("old", "data")));
      rt::sleep_for(5s);
    });
}

}  // namespace
}  // namespace etcfs::sim
