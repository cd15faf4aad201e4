// The forwarded operations that involve more than one file of one directory.
#include <sys/stat.h>

#include "fs/forward/messages.h"
#include "fs/lifecycle/request_context.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {
namespace {

struct NameCase {
  const char* name;
  std::function<Result<void>(fs::Filesystem&, const fs::Caller&, Ino directory, Ino other)> change;
  NameList in_directory, in_other;  // afterwards, besides log and probe
};

// Before each, the directory has `old`, the empty `gone`, and `other` with the file `there`.
std::vector<NameCase> name_cases() {
  using fs::RenameMode;
  return {
      {"mkdir",
       [](auto& fs, auto& who, Ino dir, Ino) {
         return outcome_of(fs.mkdir(who, dir, "new", 0755));
       },
       {"gone", "new", "old", "other"},
       {"there"}},
      {"symlink",
       [](auto& fs, auto& who, Ino dir, Ino) {
         return outcome_of(fs.symlink(who, dir, "new", "x"));
       },
       {"gone", "new", "old", "other"},
       {"there"}},
      {"link",
       [](auto& fs, auto& who, Ino dir, Ino) -> Result<void> {
         ETCFS_TRY(const fs::Entry file, fs.lookup({}, dir, "old"));
         return outcome_of(fs.link(who, file.ino, dir, "new"));
       },
       {"gone", "new", "old", "other"},
       {"there"}},
      {"rmdir",
       [](auto& fs, auto& who, Ino dir, Ino) { return fs.rmdir(who, dir, "gone"); },
       {"old", "other"},
       {"there"}},
      {"rename out",
       [](auto& fs, auto& who, Ino dir, Ino other) {
         return fs.rename(who, dir, "old", other, "new", RenameMode::kNoReplace);
       },
       {"gone", "other"},
       {"new", "there"}},
      {"rename in",
       [](auto& fs, auto& who, Ino dir, Ino other) {
         return fs.rename(who, other, "there", dir, "old", RenameMode::kReplace);
       },
       {"gone", "old", "other"},
       {}},
  };
}

Ino add_subdirectories(Served& s) {
  for (const char* name : {"gone", "other"}) EXPECT_EQ(s.server->mkdir(name), 0);
  s.server->put("other/there", "there");
  EXPECT_EQ(s.server->syncfs(), 0);
  return s.server->stat("other").ino;
}

int change_names(Served& s, const NameCase& c, Ino other) {
  return request(*s.sender, c.name, [&](const fs::Caller& caller) {
    return c.change(s.sender->fs(), caller, s.directory, other);
  });
}

void expect_names(Served& s, const NameCase& c) {
  NameList names = c.in_directory;
  names.insert(names.end(), {"log", "probe"});
  std::ranges::sort(names);
  for (Mount* mount : {s.sender, s.server}) {
    EXPECT_EQ(mount->list(""), names);
    EXPECT_EQ(mount->list("other"), c.in_other);
  }
}

bool has_directory_lock(Mount& mount, Ino directory) {
  return mount.node().locks().usable(directory.family()).names != meta::LockMode::kNone;
}

TEST(Forwarding, EveryChangeOfNamesAndTheListingLeaveTheLockWhereItIs) {
  for (const NameCase& c : name_cases())
    with_service([&](Served& s) {
      SCOPED_TRACE(c.name);
      const Ino other = add_subdirectories(s);
      ASSERT_EQ(change_names(s, c, other), 0);
      EXPECT_FALSE(has_directory_lock(*s.sender, s.directory));
      EXPECT_EQ(s.sender->list("").size(), c.in_directory.size() + 2);
      EXPECT_FALSE(has_directory_lock(*s.sender, s.directory));
      s.server->crash();
      s.server = s.sender;
      expect_names(s, c);
    });
}

// A second execution would fail with EEXIST or ENOENT.
TEST(Forwarding, EveryChangeOfNamesTakesEffectOnce) {
  std::uint64_t seed = 0;
  for (const NameCase& c : name_cases())
    for (Nanos delay = 10us; delay < 8ms; delay += 450us) {
      SCOPED_TRACE(std::string(c.name) + ", delay " + std::to_string(delay / 1us));
      const auto script = [&](Served& s) {
        const Ino other = add_subdirectories(s);
        rt::Group faults(rt::Runtime::current(), "fault");
        faults.spawn([&] {
          rt::sleep_for(delay);
          if (seed % 3 == 0) return s.cluster.network().reset("a", "b");
          (seed % 3 == 1 ? s.server : s.sender)->restart();
        });
        EXPECT_EQ(change_names(s, c, other), 0);
        faults.wait();
        expect_names(s, c);
      };
      with_service(script, ++seed);
    }
}

TEST(Forwarding, ALongListingHasEachNameOnce) {
  with_service([](Served& s) {
    for (int i = 0; i < 450; ++i) ASSERT_EQ(s.server->create("f" + std::to_string(i)), 0);
    EXPECT_EQ(s.sender->list(""), s.server->list(""));
    EXPECT_FALSE(has_directory_lock(*s.sender, s.directory));
  });
}

TEST(Forwarding, AListingShowsOnlyCommittedNames) {
  with_service([](Served& s) {
    s.server->kv().set_options({.latency_min = 20ms, .latency_max = 20ms});
    ASSERT_EQ(s.server->unlink("probe"), 0);
    ASSERT_LT(s.server->node().stream().last_committed(),
              s.server->node().stream().last_appended());
    const NameList seen = s.sender->list("");
    EXPECT_EQ(s.server->node().stream().last_committed(),
              s.server->node().stream().last_appended());
    s.server->crash();
    EXPECT_EQ(seen, (NameList{"log", "old"}));
    EXPECT_EQ(s.sender->list(""), seen);
  });
}

// The serving node has removed `old`, and that takes 40 ms to commit.
TEST(Forwarding, OnlyWhatAnUncommittedChangeAffectsWaitsForIt) {
  constexpr std::int32_t kChecker = 7;
  const auto mtime_of = [](Served& s, std::int32_t thread) {
    WallTime mtime;
    const auto getattr = [&]() -> Result<void> {
      const fs::RequestContext context;
      s.sender->fs().asked_by(thread);
      ETCFS_TRY(const fs::AttrReply reply, s.sender->fs().getattr(s.directory));
      mtime = reply.attr.mtime;
      return {};
    };
    EXPECT_EQ(s.sender->call("getattr", getattr), 0);
    return mtime;
  };
  for (const std::string_view waiter : {"stat", "lookup", "permissions"})
    with_service([&](Served& s) {
      SCOPED_TRACE(waiter);
      s.sender->kernel().begin_permission_check(kChecker);
      ASSERT_EQ(s.server->syncfs(), 0);
      (void)mtime_of(s, kChecker);
      s.server->kv().set_options({.latency_min = 20ms, .latency_max = 20ms});
      ASSERT_EQ(s.server->unlink("old"), 0);
      const WallTime changed = s.server->stat("").mtime;
      const Time begin = rt::now();
      EXPECT_EQ(s.sender->lookup("log"), 0);
      EXPECT_FALSE(mtime_of(s, kChecker) == changed);
      EXPECT_LT(rt::now() - begin, 5ms);
      if (waiter == "permissions") {
        for (const std::uint32_t mode : {0700U, 01777U})  // the second is the committed one
          ASSERT_TRUE(s.server->fs().setattr({}, s.directory, {.mode = mode}));
      }
      EXPECT_TRUE(waiter == "lookup" ? s.sender->lookup("old") == ENOENT
                                     : mtime_of(s, waiter == "stat" ? 8 : kChecker) == changed);
      EXPECT_GT(rt::now() - begin, 30ms);
    });
}

TEST(Forwarding, ADirectoryWithAnotherNodesFileIsNotRemoved) {
  with_service([](Served& s) {
    Mount& third = s.cluster.mount("c");
    ASSERT_EQ(s.sender->mkdir("job"), 0);
    third.put("d/job/file", "data");
    EXPECT_EQ(s.sender->rmdir("job"), ENOTEMPTY);
    EXPECT_EQ(s.server->get("job/file"), "data");
  });
}

TEST(Forwarding, ADirectoryIsNotEmptyOnlyOnceItsEntryHasCommitted) {
  with_service([](Served& s) {
    for (const char* name : {"log", "old", "probe"}) ASSERT_EQ(s.server->unlink(name), 0);
    const auto remove = [&](const char* name) {
      return s.server->call("rmdir", [&] { return s.server->fs().rmdir({}, kRootIno, name); });
    };
    rt::sleep_for(200ms);
    ASSERT_EQ(remove("none"), ENOENT);  // takes the root's lock
    ASSERT_EQ(s.server->syncfs(), 0);
    s.server->kv().set_options({.latency_min = 8ms, .latency_max = 8ms});
    const StepNo before = s.server->node().stream().last_appended();
    rt::Group sender(rt::Runtime::current(), "sender");
    sender.spawn([&] { EXPECT_EQ(s.sender->create("new", O_WRONLY), 0); });
    while (s.server->node().stream().last_appended() == before) rt::sleep_for(100us);
    EXPECT_EQ(remove("d"), ENOTEMPTY);
    EXPECT_EQ(s.cluster.etcd().range({s.cluster.keys().dirent(s.directory, "new")}, {})->kvs.size(),
              1U);
    sender.wait();
  });
}

TEST(Forwarding, ADirectorysAttributesChangeWithoutItsLock) {
  with_service([](Served& s) {
    const auto chmod = [&](const fs::Caller& caller) {
      return outcome_of(s.sender->fs().setattr(caller, s.directory, {.mode = 0750}));
    };
    ASSERT_EQ(request(*s.sender, "chmod", chmod), 0);
    EXPECT_FALSE(has_directory_lock(*s.sender, s.directory));
    EXPECT_EQ(s.server->stat("").mode, S_IFDIR | 0750U);
  });
}

TEST(Forwarding, AChmodDropsTheAclFromTheServingNodesKernel) {
  with_service([](Served& s) {
    (void)s.server->call("getxattr", [&] {
      return outcome_of(s.server->fs().getxattr(s.directory, "system.posix_acl_access"));
    });
    s.server->kernel().clear_calls();
    const auto chmod = [&](const fs::Caller& caller) {
      return outcome_of(s.sender->fs().setattr(caller, s.directory, {.mode = 0750}));
    };
    ASSERT_EQ(request(*s.sender, "chmod", chmod), 0);
    EXPECT_FALSE(has_directory_lock(*s.sender, s.directory));
    EXPECT_EQ(
        std::ranges::count(s.server->kernel().calls(), s.directory, &SimKernelCache::Call::ino), 1);
  });
}

TEST(Forwarding, Release03FailsAJournaledOperationThatItCannotResolve) {
  const fs::Effect mkdir = fs::Effect::forwarded(7, 100, fs::Effect::kNewKind);
  const MemoryFile::Record record = fs::record_of(mkdir);
  EXPECT_EQ(record[1] | record[3], 0U);  // neither an inode nor an id: the result is lost
  EXPECT_EQ(mkdir.written_elsewhere(), Ino{});
  const fs::NameChange mknod{.what = fs::NameChange::What::kMake, .inode = {.mode = S_IFREG}};
  EXPECT_EQ(fs::forward::to_request(mknod, kRootIno, /*opens=*/false).kind,
            fs::forward::Kind::kMake);
}

// The sender releases the empty directory of its own accord, while the kernel has it locked.
TEST(Forwarding, AnRmdirDoesNotWaitForTheNamesCachedInItsDirectory) {
  with_service([](Served& s) {
    ASSERT_EQ(s.sender->mkdir("job"), 0);
    const Ino job = s.sender->stat("job").ino;
    const std::uint64_t before = forwarded();
    const Time begin = rt::now();
    const int error = s.sender->call("rmdir", [&]() -> Result<void> {
      ETCFS_TRY(const fs::Entry absent, s.sender->fs().lookup({}, job, "absent"));
      EXPECT_GT(absent.entry_timeout, 100ms);
      s.sender->kernel().took_entry(job, "absent", absent);
      const SimKernelCache::DirectoryLock lock(s.sender->kernel(), s.directory, job);
      return s.sender->fs().rmdir({}, s.directory, "job");
    });
    EXPECT_EQ(error, 0);
    EXPECT_LT(rt::now() - begin, 100ms);
    EXPECT_GT(forwarded(), before);
  });
}

// The kernel holds the directory's lock during the request, so it cannot expire the cached name.
TEST(Forwarding, AChangeDoesNotWaitForTheSendersCachedNames) {
  scenario(forwarding_options(1), [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    ASSERT_EQ(a.mkdir("d"), 0);
    const Ino directory = b.stat("d").ino;
    ASSERT_EQ(a.list("d"), b.list("d"));
    int running = 2;
    for (Mount* mount : {&a, &b})
      mount->spawn([&, mount] {
        for (int n = 0; n < 10; ++n, rt::sleep_for(20ms)) {
          const std::string name = mount->host().name() + std::to_string(n);
          const Time begin = rt::now();
          const SimKernelCache::DirectoryLock lock(mount->kernel(), directory, directory);
          const int error = mount->call("create", [&]() -> Result<void> {
            ETCFS_TRY(const fs::Entry absent, mount->fs().lookup({}, directory, name));
            mount->kernel().took_entry(directory, name, absent);
            return outcome_of(mount->fs().mknod({}, directory, name, S_IFREG | 0644, 0));
          });
          EXPECT_EQ(error, 0);
          EXPECT_LT(rt::now() - begin, 100ms) << name;
        }
        --running;
      });
    while (running > 0) rt::sleep_for(10ms);
    EXPECT_EQ(a.list("d").size(), 20U);
    EXPECT_GT(forwarded(), 0U);
  });
}

}  // namespace
}  // namespace etcfs::sim
