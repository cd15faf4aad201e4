#include <sys/mman.h>
#include <unistd.h>

#include "base/metrics.h"
#include "daemon/node.h"
#include "fs/durability/loss_ledger.h"
#include "fs/filesystem.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/rejoin_fixture.h"

namespace etcfs::sim {
namespace {

TEST(Rejoin, AWitnessProvesTheLockAfterReadsAndACompaction) {
  with_pair([](Pair& p) {
    EXPECT_EQ(p.a.lock(p.lock, kExclusive), 0);
    rt::sleep_for(1s);
    p.cut();
    EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
    EXPECT_EQ(p.b.get("d/data"), "old");
    p.b.close(p.b.open("d/lock", O_RDWR));
    p.compact();
    p.heal();
    EXPECT_FALSE(p.a.holds_lost_lock(p.lock));
    EXPECT_TRUE(p.b_is_locked_out());
    EXPECT_EQ(p.b.get("d/data"), "new");
    EXPECT_EQ(p.a.fsync(p.data), 0);
  });
}

TEST(Rejoin, ALockThatAnotherNodeHadIsLostWithItsChanges) {
  for (const Nanos age : {0s, 1s}) {  // without and with a witness
    with_pair([age](Pair& p) {
      EXPECT_EQ(p.a.lock(p.lock, kExclusive), 0);
      rt::sleep_for(age);
      p.cut();
      EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
      p.lock_on_b(kExclusive);
      p.heal();
      EXPECT_TRUE(p.a.holds_lost_lock(p.lock));
      EXPECT_FALSE(p.b_is_locked_out());
      EXPECT_EQ(p.b.get("d/data"), "old");
      EXPECT_EQ(p.a.lock(p.lock, kExclusive), EIO);
      EXPECT_EQ(p.a.lock(p.lock, kExclusive), EIO);
    });
  }
}

TEST(Rejoin, ALockThatAnotherNodeHadStaysLostAfterThePlaceholdersExpire) {
  with_pair([](Pair& p) {
    EXPECT_EQ(p.a.lock(p.lock, kExclusive), 0);
    rt::sleep_for(1s);
    p.cut();
    p.lock_on_b(kExclusive);
    rt::sleep_for(70s);
    p.lock_on_b(kExclusive);  // this moves the list from the key into memory
    p.heal();
    EXPECT_TRUE(p.a.holds_lost_lock(p.lock));
  });
}

TEST(Rejoin, AYoungLockNeedsTheHistory) {
  for (const bool compacted : {false, true}) {
    with_pair([compacted](Pair& p) {
      p.cut();
      EXPECT_EQ(p.a.lock(p.lock, kExclusive), 0);
      rt::sleep_for(5s);
      if (compacted) p.compact();
      p.heal();
      EXPECT_EQ(p.a.holds_lost_lock(p.lock), compacted);
    });
  }
}

TEST(Rejoin, ALockInTheKeySurvivesOnlyCompatibleLocks) {
  for (const bool conflict : {false, true}) {
    with_pair([conflict](Pair& p) {
      EXPECT_EQ(p.a.lock(p.lock, kShared), 0);
      p.lock_on_b(kShared);
      p.cut();
      rt::sleep_for(4s);
      const File keeps_the_key = p.b.open("d/lock", O_RDWR);
      EXPECT_EQ(p.b.lock(keeps_the_key, {.kind = LockRequest::Kind::kFlock,
                                         .type = LockRequest::Type::kRead,
                                         .owner = 2}),
                0);
      p.lock_on_b(conflict ? kExclusive : kShared);
      p.a.kv().set_partitioned(false);
      p.a.await_rejoin(1);
      EXPECT_EQ(p.a.holds_lost_lock(p.lock), conflict);
    });
  }
}

// QEMU takes only shared locks, and tests whether another process has one.
TEST(Rejoin, ALockThatAnotherNodeHasFoundFreeIsLost) {
  for (const LockRequest& test : {kShared, kExclusive}) {
    with_pair([test](Pair& p) {
      EXPECT_EQ(p.a.lock(p.lock, kShared), 0);
      p.lock_on_b(kShared);
      p.cut();
      rt::sleep_for(4s);
      EXPECT_EQ(p.b.fs().getlk(p.lock.ino, test)->type, LockRequest::Type::kUnlock);
      p.heal();
      EXPECT_EQ(p.a.holds_lost_lock(p.lock), test.type == LockRequest::Type::kWrite);
    });
  }
}

TEST(Rejoin, ATestSeesALockThatTheWatchHasNotDelivered) {
  with_pair([](Pair& p) {
    EXPECT_EQ(p.a.lock(p.lock, kShared), 0);
    p.lock_on_b(kShared);
    EXPECT_EQ(p.a.lock(p.lock, kUnlock), 0);
    EXPECT_EQ(p.b.fs().getlk(p.lock.ino, kExclusive)->type, LockRequest::Type::kUnlock);
    p.b.kv().set_options({.latency_min = 50ms, .latency_max = 50ms});
    EXPECT_EQ(p.a.lock(p.lock, kShared), 0);
    EXPECT_EQ(p.b.fs().getlk(p.lock.ino, kExclusive)->type, LockRequest::Type::kRead);
  });
}

TEST(Rejoin, ALockFileThatBothNodesCreatedIsLostWithItsChanges) {
  with_pair([](Pair& p) {
    EXPECT_EQ(p.a.mkdir("locks"), 0);
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cut();
    const File lock = p.a.open("locks/new", O_RDWR | O_CREAT);
    EXPECT_EQ(p.a.lock(lock, kExclusive), 0);
    EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
    EXPECT_EQ(p.b.create("locks/new"), 0);
    p.heal();
    EXPECT_TRUE(p.a.holds_lost_lock(lock));
    EXPECT_EQ(p.b.get("d/data"), "old");
  });
}

TEST(Rejoin, OnlyTheChangedFileIsLostAndNothingBuildsOnIt) {
  with_pair([](Pair& p) {
    p.a.put("d/other", "old");
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cut();
    EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
    p.a.put("d/other", "new");
    p.b.put("d/data", "by b");
    p.heal();
    EXPECT_EQ(p.a.losses().files, std::vector{p.data.ino});
    EXPECT_EQ(p.a.write(p.data, 3, "more"), EIO);
    EXPECT_EQ(p.a.truncate(p.data, 1), EIO);
    EXPECT_EQ(p.a.rename("d/data", "d/other"), EIO);
    EXPECT_EQ(p.a.link("d/data", "link"), EIO);
    EXPECT_EQ(p.a.rename("d", "published"), EIO);
    EXPECT_EQ(p.b.get("d/data"), "by b");
    EXPECT_EQ(p.b.get("d/other"), "new");
    p.a.put("d/data", "again");
    EXPECT_EQ(p.a.rename("d", "published"), 0);
  });
}

TEST(Rejoin, NamesStopAtTheFirstConflict) {
  with_pair([](Pair& p) {
    EXPECT_EQ(p.a.mkdir("e"), 0);
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cut();
    for (const char* name : {"e/first", "d/second", "e/third"}) EXPECT_EQ(p.a.mkdir(name), 0);
    EXPECT_EQ(p.b.mkdir("d/by b"), 0);
    p.heal();
    EXPECT_EQ(p.b.list("e"), NameList{"first"});
    EXPECT_EQ(p.b.list("d"), (NameList{"by b", "data", "lock"}));
  });
}

TEST(Rejoin, AFileThatLostItsNewNameIsNotDestroyed) {
  const std::function<int(Pair&)> calls[] = {[](Pair& p) { return p.a.unlink("d/data"); },
                                             [](Pair& p) { return p.a.rename("d/lock", "d/data"); },
                                             [](Pair& p) { return p.a.truncate(p.data, 0); },
                                             [](Pair& p) {
                                               File file;
                                               return p.a.try_open("d/data", O_WRONLY | O_TRUNC,
                                                                   file);
                                             }};
  for (const auto& destroy : calls) {
    with_pair([&](Pair& p) {
      p.cut();
      EXPECT_EQ(p.a.rename("d/data", "d/data.1"), 0);
      EXPECT_EQ(p.b.create("d/by b"), 0);
      p.heal();
      EXPECT_EQ(destroy(p), EIO);
      EXPECT_EQ(p.a.get("d/data"), "old");
      EXPECT_EQ(destroy(p), 0);
    });
  }
}

TEST(Rejoin, TheReportHasTheNamesThatALostRenameLeaves) {
  with_pair([](Pair& p) {
    const Ino directory = p.a.stat("d").ino;
    p.cut();
    EXPECT_EQ(p.a.rename("d/data", "d/lock"), 0);
    EXPECT_EQ(p.b.create("d/by b"), 0);
    p.heal();
    const decltype(fs::RejoinLosses::kept_names) names{{p.data.ino, {directory, "data"}},
                                                       {p.lock.ino, {directory, "lock"}}};
    EXPECT_TRUE(p.a.losses().kept_names == names);
  });
}

TEST(Rejoin, ATruncateAfterALostCopyIsNotRepeated) {
  with_pair([](Pair& p) {
    EXPECT_EQ(p.a.mkdir("archive"), 0);
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cut();
    p.a.put("archive/data", "old");
    EXPECT_EQ(p.a.truncate(p.data, 0), 0);
    EXPECT_EQ(p.b.create("archive/by b"), 0);
    p.heal();
    EXPECT_EQ(p.b.get("d/data"), "old");
  });
}

TEST(Rejoin, OnlyTheOwnerOfAContestedRangeLosesItsLock) {
  with_pair([](Pair& p) {
    const auto range = [](std::uint64_t start, std::uint64_t owner) {
      return LockRequest{
          .type = LockRequest::Type::kWrite, .start = start, .end = start + 9, .owner = owner};
    };
    const File second = p.a.open("d/lock", O_RDWR);
    EXPECT_EQ(p.a.lock(p.lock, range(0, 1)), 0);
    EXPECT_EQ(p.a.lock(second, range(100, 2)), 0);
    p.lock_on_b(range(200, 3));
    p.cut();
    p.lock_on_b(range(0, 3));
    p.heal();
    EXPECT_TRUE(p.a.holds_lost_lock(p.lock));
    EXPECT_FALSE(p.a.holds_lost_lock(second));
    EXPECT_EQ(p.b.lock(p.b.open("d/lock", O_RDWR), range(100, 3)), EWOULDBLOCK);
  });
}

TEST(Rejoin, ALoweredQuotaDoesNotRefuseAcknowledgedData) {
  with_pair([](Pair& p) {
    const VolumeId volume = p.a.create_volume("v");
    const std::string data(8 * kBlockBytes, 'n');
    p.a.put("v/file", "old");
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cut();
    p.a.put("v/file", data);
    p.b.control(
        {.operation = meta::ControlOperation::kResizeVolume, .volume = volume, .max_blocks = 1});
    p.heal();
    EXPECT_EQ(p.b.get("v/file"), data);
    EXPECT_EQ(p.a.write(p.a.open("v/file", O_RDWR), data.size(), data), EDQUOT);
    p.cluster.check_image();
  });
}

TEST(Rejoin, NamesAreRepeatedInAVolumeThatAnotherNodeHasFilled) {
  with_pair([](Pair& p) {
    const VolumeId volume = p.a.create_volume("v");
    EXPECT_EQ(p.b.mkdir("v/b"), 0);
    EXPECT_EQ(p.a.mkdir("v/a"), 0);
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cut();
    for (const char* name : {"v/a/1", "v/a/2", "v/a/3"}) p.a.put(name, "by a");
    p.b.control(
        {.operation = meta::ControlOperation::kResizeVolume, .volume = volume, .max_inodes = 5});
    EXPECT_EQ(p.b.create("v/b/1"), 0);
    p.b.spawn([&] {  // recalls while A rejoins
      while (p.a.rejoins() == 0) (void)p.b.create("v/b/" + std::to_string(random_below(1000)));
    });
    p.heal();
    EXPECT_EQ(p.b.list("v/a"), (NameList{"1", "2", "3"}));
    EXPECT_EQ(p.b.get("v/a/3"), "by a");
    EXPECT_EQ(p.a.create("v/a/4"), EDQUOT);
    p.cluster.check_image();
  });
}

TEST(Rejoin, AChownIsRepeatedForAUserThatHasGotALimitMeanwhile) {
  with_pair([](Pair& p) {
    const VolumeId volume = p.a.create_volume("v");
    const File file = p.a.open("v/file", O_RDWR | O_CREAT);
    for (std::uint64_t block = 0; block < 140; block += 2)  // more extents than an inode holds
      EXPECT_EQ(p.a.write(file, block * kBlockBytes, "old"), 0);
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cut();
    // Release 0.2 stores no block count, so the repeated change must load the extents.
    const std::string key = p.cluster.keys().inode(file.ino);
    meta::Inode record = *meta::decode_inode(p.cluster.etcd().range({key}, {})->kvs.at(0).value);
    record.external_blocks = 0;
    EXPECT_TRUE(p.cluster.etcd().txn({.success = {meta::PutOp{key, meta::encode(record)}}}).done());
    EXPECT_EQ(p.a.write(file, kBlockBytes, "new"), 0);
    const auto chown = [&]() -> Result<void> {
      ETCFS_CHECK(p.a.fs().setattr({}, file.ino, {.uid = 7}));
      return {};
    };
    EXPECT_EQ(p.a.call("chown", chown), 0);
    p.b.control({.operation = meta::ControlOperation::kSetOwnerLimit,
                 .volume = volume,
                 .max_blocks = 1,
                 .uid = 7});
    p.heal();
    EXPECT_EQ(p.a.fsync(file), 0);
    const auto owners =
        p.b.control({.operation = meta::ControlOperation::kListOwners, .volume = volume}).owners;
    EXPECT_EQ(owners.at(1).owner.id, 7U);
    EXPECT_EQ(owners.at(1).usage, (meta::Amount{71, 1}));
    EXPECT_EQ(p.a.write(file, 3 * kBlockBytes, "more"), EDQUOT);
    p.cluster.check_image();
  });
}

TEST(Rejoin, AWriteThatWaitsForASnapshotIsNoLoss) {
  with_pair([](Pair& p) {
    const VolumeId volume = p.a.create_volume("v");
    const File file = p.a.open("v/file", O_RDWR | O_CREAT);
    EXPECT_EQ(p.a.write(file, 0, "old"), 0);
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cluster.mount("c").freeze(1s);  // the snapshot waits for it
    p.b.spawn([&] {
      p.b.control(
          {.operation = meta::ControlOperation::kCreateSnapshot, .name = "s", .volume = volume});
    });
    rt::sleep_for(300ms);
    p.cut_with_slow_device();
    EXPECT_EQ(p.a.write(file, 0, "new"), 0);
    p.a.await_rejoin(1);
    EXPECT_EQ(p.a.fsync(file), 0);
    EXPECT_EQ(p.b.get("v/file"), "new");
  });
}

TEST(Rejoin, AnFsyncThatTheFenceInterruptsSucceeds) {
  with_pair([](Pair& p) {
    EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
    p.cut_with_slow_device();
    EXPECT_EQ(p.a.fsync(p.data), 0);
    EXPECT_EQ(p.a.rejoins(), 1U);
    EXPECT_EQ(p.b.get("d/data"), "new");
  });
}

TEST(Rejoin, AHandoffThatTheFenceInterruptsIsNoLoss) {
  with_pair([](Pair& p) {
    EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
    p.a.device().set_options({.turn = 7s});
    p.b.spawn([&] { p.b.stat("d/data"); });
    rt::sleep_for(100ms);
    p.cut_with_slow_device();
    p.a.await_rejoin(1);
    EXPECT_EQ(p.a.fsync(p.data), 0);
    EXPECT_EQ(p.b.get("d/data"), "new");
  });
}

TEST(Rejoin, TheFileOfAKilledHolderIsRefusedToItsParentButNotToItsSuccessor) {
  for (const bool successor : {false, true}) {
    with_pair([successor](Pair& p) {
      EXPECT_EQ(p.a.lock(p.lock, kExclusive), 0);
      p.cut();
      EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
      p.lock_on_b(kExclusive);
      p.heal();
      p.a.fs().stop_holders(
          [&](const auto&) { return fs::StoppedHolders{.abandoned = {p.data.ino}}; });
      if (successor)
        EXPECT_EQ(p.a.write(p.a.open("d/data", O_RDWR), 3, "!"), 0);
      else
        EXPECT_EQ(p.a.rename("d/data", "d/published"), EIO);
      EXPECT_EQ(p.a.rename("d/data", "d/published"), 0);
    });
  }
}

// The PostgreSQL unit in docs/failover-pairs.md relies on this.
TEST(Rejoin, AnUnseenLossOutlastsAnotherNodesWritesAndIsReportedOnce) {
  with_pair([](Pair& p) {
    EXPECT_EQ(p.a.lock(p.lock, kExclusive), 0);
    p.cut();
    EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
    p.lock_on_b(kExclusive);
    p.heal();
    const auto on_b = p.b.open("d/data", O_RDWR);
    EXPECT_EQ(p.b.write(on_b, 0, "wal"), 0);
    EXPECT_EQ(p.b.fsync(on_b), 0);
    EXPECT_EQ(p.a.fsync(p.a.open("d/data", O_RDONLY)), EIO);
    const auto server = p.a.open("d/data", O_RDWR);
    EXPECT_EQ(p.a.write(server, 0, "end"), 0);
    EXPECT_EQ(p.a.fsync(server), 0);
  });
}

TEST(Rejoin, AFileWhoseMappedPagesWereRefusedGetsNoNewName) {
  const int fd = ::memfd_create("memory", MFD_CLOEXEC);
  const auto memory = MemoryFile::create(fd, 1);
  fs::LossLedger losses(*memory, nullptr);
  const auto configure = [&](daemon::NodeConfig& config) {
    if (config.name == "a") config.losses = &losses;
  };
  scenario({.rejoin = true, .operation_limit = 60s, .configure = configure}, [](Cluster& cluster) {
    cluster.errors().expect("data in mapped pages was lost: this node was fenced or is stopping");
    Pair p(cluster);
    p.cut();
    p.a.spawn([&] {
      rt::sleep_for(4s);
      EXPECT_EQ(p.a.fs().syncfs().error(), Reason::kFenced);
      const std::string_view page = "new";
      EXPECT_FALSE(p.a.fs().write({}, p.data.ino, p.data.handle, 0, std::as_bytes(std::span(page)),
                                  {.writeback = true}));
    });
    p.heal();
    EXPECT_EQ(p.a.rename("d/data", "d/published"), EIO);
  });
  ::close(fd);
}

TEST(Rejoin, AWitnessedLockSurvivesOnlyCompatibleLocks) {
  LockRequest head = kShared, tail = kExclusive;
  head.end = 9;
  tail.start = 10;
  for (const bool conflict : {false, true}) {
    with_pair([&](Pair& p) {
      EXPECT_EQ(p.a.lock(p.lock, head), 0);
      rt::sleep_for(1s);
      p.cut();
      for (const LockRequest& other : {kShared, tail, kWholeFlock}) p.lock_on_b(other);
      if (conflict) p.lock_on_b(kExclusive);
      p.compact();
      p.heal();
      EXPECT_EQ(p.a.holds_lost_lock(p.lock), conflict);
      EXPECT_EQ(p.b_is_locked_out(), !conflict);
    });
  }
}

TEST(Rejoin, ALostLockCoversItsHoldersTheirDescendantsAndUnidentifiedWriters) {
  with_pair([](Pair& p) {
    p.add_files(
        {"before", "grandchild", "holder", "mixed", "parent", "receiver", "sibling", "unknown"});
    const Pid parent = p.fork(), holder = p.fork(parent), grandchild = p.fork(p.fork(holder));
    const Pid receiver = p.fork();
    p.cut();
    p.write_as(holder, "e/before");
    p.a.processes().pass_descriptor(receiver, p.lock_as(holder, "d/lock", kWholeFlock).handle);
    p.write_as(holder, "e/holder");
    p.write_as(grandchild, "e/grandchild");
    p.a.processes().exit(grandchild);
    p.write_as(receiver, "e/receiver");
    p.write_as(0, "e/unknown");
    for (const Pid writer : {parent, holder, parent}) p.write_as(writer, "e/mixed");
    p.write_as(parent, "e/parent");
    p.write_as(p.fork(parent), "e/sibling");
    p.lock_on_b(kWholeFlock);
    p.heal();
    EXPECT_EQ(p.written_files(), (NameList{"before", "parent", "sibling"}));
    EXPECT_EQ(p.a.processes().stopped(), (Pids{holder, receiver}));
  });
}

TEST(Rejoin, NamesEndAtTheFirstCoveredChange) {
  for (const bool data : {false, true}) {
    with_pair([data](Pair& p) {
      p.add_files({"source"});
      const Pid holder = p.fork(), other = p.fork();
      p.lock_as(holder, "d/lock");
      p.cut();
      p.as(other, [&] { return p.a.mkdir("e/before"); });
      p.as(holder, [&] { return data ? p.a.write(p.data, 0, "new") : p.a.mkdir("e/covered"); });
      p.as(other, [&] { return p.a.unlink("e/source"); });
      p.lock_on_b(kExclusive);
      p.heal();
      EXPECT_EQ(p.b.list("e"), (NameList{"before", "source"}));
    });
  }
}

// As in `cat source >> log; rm source`.
TEST(Rejoin, NamesEndAtTheOldestDataOfADiscardedBuffer) {
  for (const bool data : {false, true}) {
    with_pair([data](Pair& p) {
      p.add_files({"source"});
      const Pid holder = p.fork(), other = p.fork();
      p.lock_as(holder, "d/lock");
      p.cut();
      p.as(other, [&] { return p.a.mkdir("e/before"); });
      p.as(other, [&] { return p.a.write(p.data, 3, "old"); });
      p.as(other, [&] { return p.a.unlink("e/source"); });
      p.as(holder, [&] { return data ? p.a.write(p.data, 6, "new") : p.a.unlink("d/data"); });
      p.lock_on_b(kExclusive);
      p.heal();
      EXPECT_EQ(p.b.get("d/data"), "old");
      EXPECT_EQ(p.b.list("e"), (NameList{"before", "source"}));
    });
  }
}

TEST(Rejoin, AnUnknownOpenerMayBeAnyWriter) {
  for (const LockRequest& request : {kWholeFlock, kExclusive}) {
    with_pair([&](Pair& p) {
      const Pid shell = p.fork();
      LockRequest own = request;
      own.pid = shell;
      EXPECT_EQ(p.a.lock(p.lock, own), 0);  // unidentified, as after a reload
      p.a.processes().pass_descriptor(p.fork(shell), p.lock.handle);
      p.cut();
      p.write_as(shell, "d/data");
      p.a.processes().exit(shell);
      p.lock_on_b(request);
      p.heal();
      EXPECT_EQ(p.b.get("d/data"), "old");
    });
  }
}

TEST(Rejoin, TheOpenerIsLookedUpOnce) {
  with_pair([](Pair& p) {
    const Pid opener = p.fork();
    const File lock = p.lock_as(opener, "d/lock", kWholeFlock);
    const Pid child = p.fork(opener);
    EXPECT_EQ(p.a.lock(lock, {.kind = LockRequest::Kind::kFlock, .owner = 1}), 0);
    p.a.processes().exit(opener);
    p.as(child, [&] { return p.a.lock(lock, kWholeFlock); });
    p.cut();
    p.write_as(p.fork(), "d/data");
    p.lock_on_b(kWholeFlock);
    p.heal();
    EXPECT_EQ(p.b.get("d/data"), "new");
  });
}

TEST(Rejoin, AnExitingPosixOwnerCostsOnlyItsDescendants) {
  with_pair([](Pair& p) {
    const Pid server = p.fork();
    const File lock = p.open_as(server, "d/lock");
    const Pid worker = p.fork(server), child = p.fork(worker);
    p.fork(server);
    p.as(worker, [&] { return p.a.lock(lock, kExclusive); });
    p.cut();
    p.lock_on_b(kExclusive);
    p.a.processes().exit(worker);
    p.heal();
    EXPECT_EQ(p.a.processes().stopped(), Pids{child});
  });
}

TEST(Rejoin, AScriptGivesUpItsLockUnlessItSeesItsCommandFail) {
  for (const bool killed : {false, true}) {
    with_pair([killed](Pair& p) {
      p.add_files({"a", "lock"});
      const Pid script = p.fork(), command = p.fork(script), loser = killed ? command : p.fork();
      p.lock_as(script, "e/lock", kWholeFlock);
      p.lock_as(loser, "d/lock");
      rt::sleep_for(1s);
      p.cut();
      p.write_as(loser, "d/data");
      p.as(command, [&] { return p.a.rename("e/a", "e/b"); });
      if (!killed) p.a.processes().exit(command);
      p.lock_on_b(kExclusive);
      p.heal();
      EXPECT_EQ(p.a.processes().stopped(), killed ? Pids{loser} : (Pids{script, loser}));
    });
  }
}

TEST(Rejoin, AStandbyThatCannotWriteIsRefusedItsLock) {
  for (const bool has_data : {false, true}) {
    with_pair([has_data](Pair& p) {
      const Pid primary = p.fork(), standby = p.fork();
      p.lock_as(primary, "d/lock");
      const File lock = p.open_as(standby, "d/lock");
      if (has_data) p.open_as(standby, "d/data");
      const LockRequest request{.type = LockRequest::Type::kWrite, .owner = 2};
      int result = -1;
      p.b.spawn([&] {
        p.a.as_process(standby, [&] { result = p.a.lock(lock, request, /*wait=*/true); });
      });
      rt::sleep_for(1s);
      p.cut();
      p.write_as(primary, "d/data");
      p.lock_on_b(kExclusive);
      p.heal();
      rt::sleep_for(5s);
      EXPECT_EQ(result, has_data ? EIO : 0);
      EXPECT_EQ(p.b_is_locked_out(), !has_data);
    });
  }
}

TEST(Rejoin, ACoveredAttributeDoesNotReturnWithALaterRecord) {
  with_pair([](Pair& p) {
    const auto set = [&](const fs::SetAttr& attributes) {
      return p.a.call("setattr", [&]() -> Result<void> {
        ETCFS_CHECK(p.a.fs().setattr({}, p.data.ino, attributes));
        return {};
      });
    };
    const Pid holder = p.fork();
    p.lock_as(holder, "d/lock");
    p.cut();
    p.as(holder, [&] { return set({.uid = 7}); });
    p.as(p.fork(), [&] { return set({.gid = 8}); });
    p.lock_on_b(kExclusive);
    p.heal();
    EXPECT_EQ(p.b.stat("d/data").uid, 0U);
  });
}

TEST(Rejoin, AHolderThatCannotWorkGivesUpItsLock) {
  for (const bool wrote : {true, false}) {  // or its descriptor fails for another's write
    with_pair([wrote](Pair& p) {
      p.add_files({"log", "other"});
      const Pid primary = p.fork(), other = p.fork();
      p.lock_as(primary, "d/lock");
      p.lock_as(other, "e/other");
      if (!wrote) p.open_as(primary, "e/log");
      rt::sleep_for(1s);
      p.cut();
      p.write_as(wrote ? primary : p.fork(), "e/log");
      p.write_as(other, "e/other");
      p.b.put("e/log", "by b");
      p.heal();
      EXPECT_EQ(p.a.processes().stopped(), Pids{primary});
      EXPECT_FALSE(p.b_is_locked_out());
      EXPECT_EQ(p.written_files(), NameList{"other"});
    });
  }
}

TEST(Rejoin, AHolderThatIsNeverStoppedKeepsItsLock) {
  const auto configure = [](daemon::NodeConfig& config) { config.fs.stop_lock_holders = false; };
  scenario({.rejoin = true, .configure = configure}, [](Cluster& cluster) {
    Pair p(cluster);
    p.add_files({"log"});
    const Pid primary = p.fork();
    p.lock_as(primary, "d/lock");
    rt::sleep_for(1s);
    p.cut();
    p.write_as(primary, "e/log");
    p.b.put("e/log", "by b");
    p.heal();
    EXPECT_TRUE(p.b_is_locked_out());
  });
}

TEST(Rejoin, AFailedDescriptorCountsAtTheNextRejoinOnly) {
  scenario({.rejoin = true, .journal = true, .operation_limit = 60s}, [](Cluster& cluster) {
    Pair p(cluster);
    p.add_files({"early", "late"});
    const Pid early = p.fork(), late = p.fork();
    p.open_as(early, "d/data");
    p.cut();
    EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
    p.b.put("d/data", "by b");
    p.heal();
    p.a.host().memory().commit();  // as the session does before its next reply
    p.a.restart();
    EXPECT_EQ(p.a.write(p.open_as(late, "d/data"), 0, "new"), EIO);
    p.lock_as(early, "e/early");
    p.lock_as(late, "e/late");
    rt::sleep_for(1s);
    p.cut();
    p.heal();
    p.a.await_rejoin(2);
    EXPECT_EQ(p.a.processes().stopped(), Pids{late});
  });
}

TEST(Rejoin, ABarredProcessGivesUpTheLocksThatOnlyItHolds) {
  with_pair([](Pair& p) {
    p.add_files({"own", "shared"});
    p.a.processes().use_eio();
    const Pid parent = p.fork();
    p.lock_as(parent, "e/shared", kWholeFlock);
    const Pid worker = p.fork(parent);
    for (const char* path : {"d/lock", "e/own"}) p.lock_as(worker, path);
    p.cut();
    p.lock_on_b(kExclusive);
    p.heal();
    EXPECT_EQ(p.a.processes().stopped(), Pids{worker});
    EXPECT_EQ(p.b.lock(p.b.open("e/own", O_RDWR), kExclusive), 0);
    EXPECT_EQ(p.b.lock(p.b.open("e/shared", O_RDWR), kWholeFlock), EWOULDBLOCK);
  });
}

TEST(Rejoin, ABarredProcessCannotMapTheDescriptorThatItSharesWithItsParent) {
  with_pair([](Pair& p) {
    p.a.processes().use_eio();
    const Pid server = p.fork();
    const File lock = p.open_as(server, "d/lock");
    p.as(p.fork(server), [&] { return p.a.lock(lock, kExclusive); });
    p.cut();
    p.lock_on_b(kExclusive);
    p.heal();
    p.as(server, [&] { return p.a.write(lock, 0, "pid"); });
    EXPECT_EQ(p.a.write({lock.ino}, 0, "map", {.writeback = true}), EIO);
  });
}

TEST(Rejoin, APosixLockBelongsToItsProcessAndAnOfdLockToItsDescriptor) {
  for (const bool ofd : {false, true}) {
    with_pair([ofd](Pair& p) {
      const Pid server = p.fork();
      const File lock = p.open_as(server, "d/lock");
      const Pid worker = p.fork(server), sibling = p.fork(server), child = p.fork(worker);
      LockRequest request = kExclusive;
      if (ofd) request.owner = SimProcesses::ofd_owner(lock.handle);
      p.as(worker, [&] { return p.a.lock(lock, request); });
      p.cut();
      p.write_as(sibling, "d/data");
      p.lock_on_b(kExclusive);
      p.heal();
      EXPECT_EQ(p.a.processes().stopped(),
                ofd ? (Pids{server, worker, sibling, child}) : (Pids{worker, child}));
      EXPECT_EQ(p.b.get("d/data"), ofd ? "old" : "new");
      EXPECT_EQ(p.a.lock(lock, {.type = LockRequest::Type::kWrite, .owner = 2}), ofd ? EIO : 0);
      EXPECT_EQ(p.a.write(lock, 0, "pid"), ofd ? EIO : 0);
    });
  }
}

TEST(Rejoin, AMarkEndsWhenAnotherNodeDeletesTheFile) {
  with_pair([](Pair& p) {
    const auto marks = [&] {
      rt::sleep_for(3s);
      p.a.fs().publish_metrics();
      return metrics::value(metrics::Gauge::kDiscardedFiles);
    };
    p.add_files({"1", "2"});
    p.cut();
    for (const char* path : {"e/1", "e/2"}) p.write_as(0, path);
    for (const char* path : {"e/1", "e/2"}) p.b.put(path, "by b");
    p.heal();
    EXPECT_EQ(marks(), 2U);
    EXPECT_EQ(p.b.unlink("e/1"), 0);
    EXPECT_EQ(marks(), 1U);
    EXPECT_EQ(p.a.rename("e", "published"), EIO);
  });
}

TEST(Rejoin, AMarkStopsForwardingOnlyInItsDirectory) {
  scenario(forwarding_options(1), [](Cluster& cluster) {
    Pair p(cluster);
    p.add_files({});
    p.cut();
    EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
    p.b.put("d/data", "by b");
    p.heal();
    const auto is_forwarded = [&](const std::string& directory) {
      const std::uint64_t before = forwarded();
      for (int i = 0; i < 20; ++i, rt::sleep_for(30ms))
        EXPECT_EQ((i % 2 == 0 ? p.a : p.b).create(directory + std::to_string(i)), 0);
      return forwarded() > before;
    };
    EXPECT_FALSE(is_forwarded("d/"));
    EXPECT_EQ(p.a.rename("d/data", "d/published"), EIO);
    EXPECT_TRUE(is_forwarded("e/"));
    EXPECT_EQ(p.a.rename("d", "e/published"), EIO);
  });
}

TEST(Rejoin, AnOverwriteInPlaceByANodeThatDiedIsKept) {
  with_pair(
      [](Pair& p) {
        Mount& c = p.cluster.mount("c");
        c.put("d/data", "old");  // only the owner of the blocks' arena writes in place
        EXPECT_EQ(c.syncfs(), 0);
        const File other = c.open("d/data", O_RDWR);
        EXPECT_EQ(p.a.truncate(p.data, 3), 0);
        EXPECT_EQ(p.a.syncfs(), 0);
        p.cut();
        EXPECT_EQ(p.a.truncate(p.data, 1), 0);
        EXPECT_EQ(c.write(other, 0, "ccc"), 0);
        EXPECT_EQ(c.call("fdatasync", [&] { return c.fs().fsync(other.ino, other.handle, true); }),
                  0);
        c.crash();
        rt::sleep_for(40s);
        p.heal();
        EXPECT_EQ(p.b.get("d/data"), "ccc");
      },
      /*in_place=*/true);
}

}  // namespace
}  // namespace etcfs::sim
