// Tests of src/fs/namespace/rename.cc.
#include "daemon/node.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

// Another node exchanges the names between the two lookups of both walks. The kernel would return a
// second ESTALE to the caller, and ENOENT too if the call is an exchange.
TEST(Rename, RaceInBothWalksStillReachesTheDaemon) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    ASSERT_EQ(a.create("one"), 0);
    ASSERT_EQ(a.create("two"), 0);
    const auto exchange = [&] { ASSERT_EQ(b.rename("one", "two", fs::RenameMode::kExchange), 0); };
    const fs::Caller caller{.pid = 7};
    a.kernel().begin_rename(caller.pid, fs::KernelCache::LookupStep::kLookup);
    const auto walk = [&] {
      const SimKernelCache::DirectoryLock lock(a.kernel(), kRootIno, {});
      const auto source = a.fs().lookup(caller, kRootIno, "one");
      exchange();
      rt::sleep_for(200ms);
      const auto target = a.fs().lookup(caller, kRootIno, "two");
      EXPECT_TRUE(source && (!target || target->ino == source->ino));
      return target;
    };
    EXPECT_EQ(walk().error(), Reason::kStale);
    const auto target = walk();
    ASSERT_TRUE(target && target->stand_in);
    EXPECT_EQ(target->entry_timeout, 0s);
    a.kernel().took_attr(target->attr, 10s);
    EXPECT_TRUE(a.fs().rename(caller, kRootIno, "one", kRootIno, "two", fs::RenameMode::kExchange));
    EXPECT_FALSE(a.kernel().find_attr(target->ino)) << "the real inode has a new ctime";
  });
}

// Node a has the directory p/d in its kernel, and a thread that looks names up.
struct MovedDirectory {
  using Step = fs::KernelCache::LookupStep;

  explicit MovedDirectory(Cluster& cluster) : a(cluster.mount("a")), b(cluster.mount("b")) {
    for (const char* path : {"p", "p/d", "q"}) EXPECT_EQ(b.mkdir(path), 0);
    p = a.stat("p").ino;
    q = a.stat("q").ino;
    a.fs().add_reference(a.stat("p/d").ino, p);
  }
  bool gets_stand_in(Step step, Ino parent, std::string_view name) {
    a.kernel().begin_rename(caller.pid, step);
    return a.fs().lookup(caller, parent, name).value().stand_in;
  }

  Mount &a, &b;
  Ino p, q;
  const fs::Caller caller{.pid = 7};
};

TEST(Rename, ADirectoryThatOnlyThisNodeMovesGetsNoStandIn) {
  scenario({}, [](Cluster& cluster) {
    MovedDirectory s(cluster);
    ASSERT_TRUE(s.a.fs().rename(s.caller, s.p, "d", s.q, "d", fs::RenameMode::kReplace));
    EXPECT_FALSE(s.gets_stand_in(MovedDirectory::Step::kLookup, s.q, "d"));
  });
}

// The kernel moves its entry of the old p/d to q, and cannot move it back during the next rename.
TEST(Rename, ADirectoryThatWasReplacedDuringARenameGetsAStandIn) {
  scenario({}, [](Cluster& cluster) {
    MovedDirectory s(cluster);
    {
      const SimKernelCache::DirectoryLock lock(s.a.kernel(), s.p, {});
      ASSERT_FALSE(s.gets_stand_in(MovedDirectory::Step::kLookup, s.p, "d"));
      ASSERT_EQ(s.b.rename("p/d", "p/old"), 0);
      ASSERT_EQ(s.b.mkdir("p/d"), 0);
      ASSERT_TRUE(s.a.fs().rename(s.caller, s.p, "d", s.q, "d", fs::RenameMode::kReplace));
    }
    rt::sleep_for(5s);
    EXPECT_TRUE(s.gets_stand_in(MovedDirectory::Step::kLookup, s.p, "old"));
    EXPECT_FALSE(s.gets_stand_in(MovedDirectory::Step::kRevalidation, s.p, "old"));
  });
}

TEST(Rename, TheSecondWalkOfAStatGetsAStandInForAMovedDirectory) {
  scenario({}, [](Cluster& cluster) {
    MovedDirectory s(cluster);
    constexpr auto kStat = MovedDirectory::Step::kInspection;
    for (int walk = 0; walk < 2; ++walk) EXPECT_FALSE(s.gets_stand_in(kStat, s.p, "d"));
    ASSERT_EQ(s.b.rename("p/d", "q/d"), 0);
    for (const bool second : {false, true, false, true})
      EXPECT_EQ(s.gets_stand_in(kStat, s.q, "d"), second);
    for (int walk = 0; walk < 2; ++walk)
      EXPECT_FALSE(s.gets_stand_in(MovedDirectory::Step::kNone, s.q, "d"));
  });
}

// After a restart only the kernel knows the directory. The first walk of the stat fails there.
TEST(Rename, AnInheritedDirectoryStaysMovedAfterItsFirstLookup) {
  scenario({}, [](Cluster& cluster) {
    MovedDirectory s(cluster);
    const Ino directory = s.b.stat("p/d").ino;
    s.a.kernel().inodes().get(directory);
    s.a.fs().forget(directory, UINT64_MAX);
    ASSERT_EQ(s.b.rename("p/d", "q/d"), 0);
    EXPECT_FALSE(s.gets_stand_in(MovedDirectory::Step::kInspection, s.q, "d"));
    s.a.fs().add_reference(directory, s.q);
    EXPECT_TRUE(s.gets_stand_in(MovedDirectory::Step::kInspection, s.q, "d"));
    EXPECT_TRUE(s.gets_stand_in(MovedDirectory::Step::kLookup, s.q, "d"));
  });
}

// A rename within a stand-in would fail with ESTALE each time.
TEST(Rename, AMovedDirectoryThatMayBeOnThePathGetsNoStandIn) {
  scenario({}, [](Cluster& cluster) {
    MovedDirectory s(cluster);
    ASSERT_EQ(s.b.rename("p/d", "q/d"), 0);
    for (const auto step : {MovedDirectory::Step::kPath, MovedDirectory::Step::kUnknown})
      EXPECT_FALSE(s.gets_stand_in(step, s.q, "d"));
  });
}

TEST(Rename, MovesTheInodeAndUpdatesTimes) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    ASSERT_EQ(a.mkdir("d"), 0);
    a.put("f", "data");
    const fs::Attr file = a.stat("f"), directory = a.stat("d");
    rt::sleep_for(2s);
    ASSERT_EQ(b.rename("f", "d/g"), 0);
    EXPECT_EQ(a.lookup("f"), ENOENT);
    EXPECT_EQ(a.get("d/g"), "data");
    EXPECT_EQ(a.stat("d/g").ino, file.ino);
    EXPECT_EQ(a.stat("d/g").mtime, file.mtime);
    EXPECT_GT(a.stat("d/g").ctime.sec, file.ctime.sec);
    EXPECT_GT(a.stat("d").mtime.sec, directory.mtime.sec);
  });
}

TEST(Rename, ReplacedFileStaysReadableWhileOpen) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    a.put("f", "old");
    const File old = a.open("f", O_RDONLY);
    b.put("tmp", "new");
    ASSERT_EQ(b.rename("tmp", "f"), 0);
    EXPECT_EQ(a.list(""), NameList{"f"});
    EXPECT_EQ(a.get("f"), "new");
    EXPECT_EQ(a.read(old, 0, 10), "old");
    EXPECT_EQ(a.fstat(old).nlink, 0U);
    a.close(old);
  });
}

TEST(Rename, BetweenLinksOfOneFileChangesNothing) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    ASSERT_EQ(a.create("f"), 0);
    ASSERT_EQ(a.link("f", "g"), 0);
    EXPECT_EQ(b.rename("f", "g"), 0);
    EXPECT_EQ(a.list(""), (NameList{"f", "g"}));
    EXPECT_EQ(a.stat("g").nlink, 2U);
  });
}

TEST(Rename, DirectoryReplacesAnEmptyDirectory) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    for (const char* path : {"p", "p/d", "p/d/child", "q", "q/empty"}) ASSERT_EQ(a.mkdir(path), 0);
    ASSERT_EQ(b.rename("p/d", "q/empty"), 0);
    EXPECT_EQ(a.list("q/empty"), NameList{"child"});
    EXPECT_EQ(a.stat("p").nlink, 2U);
    EXPECT_EQ(a.stat("q").nlink, 3U);
  });
}

TEST(Rename, ExchangesAFileAndADirectory) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    for (const char* path : {"p", "p/d", "q"}) ASSERT_EQ(a.mkdir(path), 0);
    a.put("q/f", "data");
    ASSERT_EQ(b.rename("p/d", "q/f", fs::RenameMode::kExchange), 0);
    EXPECT_EQ(a.get("p/d"), "data");
    EXPECT_EQ(a.stat("q/f").mode, S_IFDIR | 0755U);
    EXPECT_EQ(a.stat("p").nlink, 2U);
    EXPECT_EQ(a.stat("q").nlink, 3U);
  });
}

TEST(Rename, ErrorsChangeNothing) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    for (const char* path : {"d", "d/sub", "e"}) ASSERT_EQ(a.mkdir(path), 0);
    for (const char* path : {"f", "g"}) ASSERT_EQ(a.create(path), 0);
    EXPECT_EQ(b.rename("missing", "f"), ENOENT);
    EXPECT_EQ(b.rename("f", "e"), EISDIR);
    EXPECT_EQ(b.rename("e", "f"), ENOTDIR);
    EXPECT_EQ(b.rename("e", "d"), ENOTEMPTY);
    EXPECT_EQ(b.rename("d", "d/sub/x"), EINVAL);
    EXPECT_EQ(b.rename("f", std::string(256, 'n')), ENAMETOOLONG);
    EXPECT_EQ(b.rename("f", "g", fs::RenameMode::kNoReplace), EEXIST);
    EXPECT_EQ(b.rename("f", "missing", fs::RenameMode::kExchange), ENOENT);
    EXPECT_EQ(b.rename("d/sub", "d", fs::RenameMode::kExchange), EINVAL);
    EXPECT_EQ(a.list(""), (NameList{"d", "e", "f", "g"}));
  });
}

TEST(Rename, ConcurrentMovesCreateNoLoop) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    for (const char* path : {"p", "p/x", "q", "q/y"}) ASSERT_EQ(a.mkdir(path), 0);
    rt::Future<int> other;
    a.spawn([&] { other.set(a.rename("p/x", "q/y/x")); });
    const bool moved = b.rename("q/y", "p/x/y") == 0;
    EXPECT_NE(other.get() == 0, moved);
    EXPECT_EQ(a.lookup(moved ? "p/x/y" : "q/y/x"), 0);
  });
}

TEST(Rename, CommittedReplacementHasItsDataAfterACrash) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    a.put("f", "old");
    ASSERT_EQ(a.syncfs(), 0);
    a.put("tmp", "new");
    ASSERT_EQ(a.rename("tmp", "f"), 0);
    rt::sleep_for(200ms);  // after the commit, before background writeback
    a.crash();
    EXPECT_EQ(b.get("f"), "new");
  });
}

}  // namespace
}  // namespace etcfs::sim
