// The option relatime.
#include "daemon/node.h"
#include "fs/permissions/permissions.h"
#include "meta/schema/features.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

// Node A has written the file "f" a while ago.
void with_relatime(const std::function<void(Mount&, Mount&)>& script, bool b_is_read_only = false) {
  bool read_only = false;
  const auto configure = [&](daemon::NodeConfig& config) {
    config.fs.relatime = true;
    config.fs.read_only = [read_only] { return read_only; };
  };
  scenario({.rejoin = true, .configure = configure}, [&](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    read_only = b_is_read_only;
    Mount& b = cluster.mount("b");
    a.put("f", "old");
    rt::sleep_for(5s);
    script(a, b);
  });
}

// Returns the time of the open, once its update is stored.
WallTime open_and_settle(Mount& mount, int flags = O_RDONLY) {
  const File file = mount.open("f", flags);
  const WallTime opened = rt::Runtime::current().wall_now();
  mount.close(file);
  rt::sleep_for(5s);
  return opened;
}

TEST(AccessTimes, ReadsCommitNothingByDefault) {
  scenario({}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    a.put("f", "old");
    rt::sleep_for(5s);
    const StepNo before = a.node().stream().last_appended();
    EXPECT_EQ(a.get("f"), "old");
    open_and_settle(a);
    EXPECT_EQ(a.node().stream().last_appended(), before);
  });
}

TEST(AccessTimes, NoneIsStoredWhileOldNodesMayMount) {
  const auto configure = [](daemon::NodeConfig& config) { config.fs.relatime = true; };
  scenario({.configure = configure}, [](Cluster& cluster) {
    const std::string key = cluster.keys().super();
    meta::Super super = *meta::decode_super(cluster.etcd().range({key}, {})->kvs.at(0).value);
    super.incompatible_features &= ~meta::kFeaturesAfter03;
    ASSERT_TRUE(cluster.etcd().txn({.success = {meta::PutOp{key, meta::encode(super)}}}).done());
    Mount& a = cluster.mount("a");
    a.put("f", "old");
    rt::sleep_for(5s);
    const WallTime before = a.stat("f").atime;
    open_and_settle(a);
    EXPECT_EQ(a.stat("f").atime, before);
  });
}

TEST(AccessTimes, OnlyTheFirstReadAfterAChangeCounts) {
  with_relatime([](Mount& a, Mount& b) {
    const WallTime ctime = a.stat("f").ctime;
    const WallTime first = open_and_settle(b);
    open_and_settle(a);
    EXPECT_EQ(a.stat("f").atime, first);
    EXPECT_EQ(a.stat("f").ctime, ctime);
    a.put("f", "new");
    rt::sleep_for(1s);
    const WallTime second = open_and_settle(a);
    EXPECT_EQ(b.stat("f").atime, second);
  });
}

TEST(AccessTimes, ATimeOlderThanADayIsRenewed) {
  with_relatime([](Mount& a, Mount&) {
    const Ino ino = a.stat("f").ino;
    for (const std::int64_t age : {86'000, 86'400}) {
      const WallTime old{rt::Runtime::current().wall_now().sec - age};
      fs::SetAttr set;
      set.atime = {false, old};
      set.mtime = {false, {old.sec - 1}};
      set.ctime = WallTime{old.sec - 1};
      EXPECT_TRUE(a.fs().setattr({}, ino, set));
      const WallTime opened = open_and_settle(a);
      EXPECT_EQ(a.stat("f").atime, age == 86'400 ? opened : old);
    }
  });
}

TEST(AccessTimes, ExemptReadsLeaveTheTime) {
  with_relatime(
      [](Mount& a, Mount& b) {
        const fs::Attr before = a.stat("f");
        open_and_settle(b);
        open_and_settle(a, O_WRONLY);
        open_and_settle(a, O_RDONLY | O_NOATIME);
        EXPECT_TRUE(a.fs().set_flags({}, before.ino, fs::permissions::kNoAtime));
        open_and_settle(a);
        EXPECT_EQ(a.stat("f").atime, before.atime);
      },
      /*b_is_read_only=*/true);
}

TEST(AccessTimes, NoReadWaitsForTheLockOfADeadReader) {
  with_relatime([](Mount& a, Mount& b) {
    for (Mount* reader : {&b, &a}) open_and_settle(*reader, O_RDONLY | O_NOATIME);
    const WallTime before = b.stat("f").atime;
    a.crash();
    for (int i = 0; i < 50; ++i) {
      const Time begin = rt::now();
      EXPECT_EQ(b.get("f"), "old");
      EXPECT_LT(rt::now() - begin, 20ms);
      rt::sleep_for(100ms);
    }
    EXPECT_GT(b.stat("f").atime, before);
  });
}

TEST(AccessTimes, AReadDoesNotConflictWithTheWriteOfAFencedNode) {
  with_relatime([](Mount& a, Mount& b) {
    const File file = a.open("f", O_WRONLY);
    a.kv().set_partitioned(true);
    EXPECT_EQ(a.write(file, 0, "new"), 0);
    open_and_settle(b);
    a.kv().set_partitioned(false);
    a.await_rejoin(1);
    EXPECT_EQ(b.get("f"), "new");
  });
}

TEST(AccessTimes, AnUpdateThatAFenceDiscardsIsNoLoss) {
  with_relatime([](Mount& a, Mount& b) {
    a.kv().set_partitioned(true);
    open_and_settle(a);
    b.put("f", "new");
    a.kv().set_partitioned(false);
    a.await_rejoin(1);
    EXPECT_EQ(a.losses().files.size(), 0U);
  });
}

TEST(AccessTimes, ALostLockDoesNotCoverAnUpdate) {
  with_relatime([](Mount& a, Mount& b) {
    constexpr fs::LockRequest kLock{.type = fs::LockRequest::Type::kWrite, .owner = 1};
    a.as_process(a.processes().fork(0),
                 [&] { EXPECT_EQ(a.lock(a.open("lock", O_RDWR | O_CREAT), kLock), 0); });
    EXPECT_EQ(a.syncfs(), 0);
    a.kv().set_partitioned(true);
    a.as_process(a.processes().fork(0), [&] {
      EXPECT_EQ(a.write(a.open("f", O_WRONLY), 0, "new"), 0);
      a.open("f", O_RDONLY);
    });
    EXPECT_EQ(b.lock(b.open("lock", O_RDWR), kLock, /*wait=*/true), 0);
    a.kv().set_partitioned(false);
    a.await_rejoin(1);
    EXPECT_EQ(b.get("f"), "new");
  });
}

}  // namespace
}  // namespace etcfs::sim
