// What fails after a fence because it may depend on a discarded change, and what goes on.
#include "sim/scenarios/rejoin_fixture.h"

namespace etcfs::sim {
namespace {

// Runs the call as a command of the script, which exits afterwards.
int command(Pair& p, Pid script, const std::function<int()>& call) {
  const Pid pid = p.fork(script);
  int error = 0;
  p.a.as_process(pid, [&] { error = call(); });
  p.a.processes().exit(pid);
  rt::sleep_for(20ms);
  return error;
}

int put_as(Pair& p, Pid script, const std::string& path, int flags = O_TRUNC) {
  return command(p, script, [&] {
    File file;
    if (const int error = p.a.try_open(path, O_WRONLY | flags, file)) return error;
    const int error = p.a.write(file, 0, "new");
    return p.a.try_close(file) != 0 ? EIO : error;
  });
}

int remove_as(Pair& p, Pid script, const std::string& path) {
  return command(p, script, [&] { return p.a.unlink(path); });
}

int mkdir_as(Pair& p, Pid script, const std::string& path) {
  return command(p, script, [&] { return p.a.mkdir(path); });
}

void lose_write(Pair& p, Pid script) {
  p.cut();
  EXPECT_EQ(put_as(p, script, "d/data"), 0);
  p.b.put("d/data", "by b");
  p.heal();
}

TEST(Dependents, AScriptKeepsItsInputAndAnotherServiceGoesOn) {
  with_pair([](Pair& p) {
    p.add_files({"early", "late", "other", "state"});
    EXPECT_EQ(p.a.mkdir("own"), 0);
    const Pid script = p.service(), other = p.service();
    p.cut();
    EXPECT_EQ(mkdir_as(p, script, "own/before"), 0);
    EXPECT_EQ(put_as(p, script, "d/data"), 0);
    EXPECT_EQ(remove_as(p, other, "e/other"), 0);
    EXPECT_EQ(remove_as(p, script, "e/early"), 0);
    EXPECT_EQ(put_as(p, script, "e/state"), 0);
    EXPECT_EQ(mkdir_as(p, other, "own/other"), 0);
    p.b.put("d/data", "by b");
    p.heal();
    EXPECT_EQ(remove_as(p, script, "e/late"), EIO);
    EXPECT_EQ(mkdir_as(p, other, "own/later"), 0);
    EXPECT_EQ(p.b.list("e"), (NameList{"early", "late", "state"}));
    EXPECT_EQ(p.b.get("e/state"), "old");
    EXPECT_EQ(p.b.list("own"), (NameList{"before", "later", "other"}));
    EXPECT_EQ(remove_as(p, p.service(), "e/late"), 0);
    p.cluster.check_image();
  });
}

TEST(Dependents, NothingIsStoredUnderADiscardedOrBrokenMkdirLock) {
  for (const bool committed : {false, true}) {
    with_pair([committed](Pair& p) {
      p.add_files({"early", "late"});
      const Pid script = p.service();
      if (!committed) p.cut();
      EXPECT_EQ(mkdir_as(p, script, "d/lock.d"), 0);
      if (committed) {
        EXPECT_EQ(p.a.syncfs(), 0);
        p.cut();
      }
      EXPECT_EQ(put_as(p, script, "e/early"), 0);
      EXPECT_EQ(p.b.rmdir("d/lock.d"), committed ? 0 : ENOENT);
      EXPECT_EQ(p.b.mkdir("d/lock.d"), 0);
      p.heal();
      EXPECT_EQ(put_as(p, script, "e/late"), EIO);
      EXPECT_EQ(command(p, script, [&] { return p.a.rmdir("d/lock.d"); }), EIO);
      EXPECT_EQ(p.written_files(), NameList{});
    });
  }
}

TEST(Dependents, AReleasedLockOrAConsumedFileBarsNobody) {
  with_pair([](Pair& p) {
    const Pid script = p.service();
    for (const char* name : {"d/lock.d", "d/job"}) EXPECT_EQ(mkdir_as(p, script, name), 0);
    EXPECT_EQ(command(p, script, [&] { return p.a.rmdir("d/lock.d"); }), 0);
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cut();
    EXPECT_EQ(p.b.mkdir("d/lock.d"), 0);
    EXPECT_EQ(p.b.rmdir("d/job"), 0);
    rt::sleep_for(1s);
    p.compact();
    p.heal();
    EXPECT_EQ(mkdir_as(p, script, "d/next"), 0);
  });
}

// The write is older than the removal, and is lost only because of the later conflict.
TEST(Dependents, ALaterConflictCostsTheRemovalThatFollowsAnOlderWrite) {
  with_pair([](Pair& p) {
    p.add_files({"input"});
    EXPECT_EQ(p.a.mkdir("locks"), 0);
    EXPECT_EQ(p.a.syncfs(), 0);
    const Pid script = p.service();
    p.cut();
    EXPECT_EQ(put_as(p, script, "d/data", 0), 0);
    EXPECT_EQ(remove_as(p, script, "e/input"), 0);
    EXPECT_EQ(mkdir_as(p, script, "locks/own"), 0);
    EXPECT_EQ(put_as(p, script, "d/data", 0), 0);
    EXPECT_EQ(p.b.mkdir("locks/own"), 0);
    p.heal();
    EXPECT_EQ(p.b.get("d/data"), "old");
    EXPECT_EQ(p.b.list("e"), NameList{"input"});
  });
}

TEST(Dependents, AUnitIsBarredUntilItIsStartedAgain) {
  with_pair([](Pair& p) {
    constexpr std::uint64_t kUnit = 7;
    const Pid main = p.service(0, kUnit), helper = p.service(0, kUnit), other = p.service(0, 8);
    lose_write(p, main);
    rt::sleep_for(1s);
    EXPECT_EQ(mkdir_as(p, helper, "a"), EIO);
    EXPECT_EQ(mkdir_as(p, p.service(0, kUnit), "a"), EIO);
    EXPECT_EQ(mkdir_as(p, other, "a"), 0);
    p.a.processes().exit(main);
    EXPECT_EQ(mkdir_as(p, p.service(0, kUnit), "b"), 0);
    EXPECT_EQ(mkdir_as(p, helper, "c"), EIO);
  });
}

// As in `su -c 'cp a b' && rm a` and `cp a b && su -c 'rm a'`.
TEST(Dependents, ACallerIsBarredUnlessItsCommandHasSeenAnError) {
  for (const bool refused : {false, true}) {
    with_pair([refused](Pair& p) {
      const Pid shell = p.service(), su = p.service(shell), older = p.service(su);
      rt::sleep_for(1s);
      lose_write(p, su);
      EXPECT_EQ(mkdir_as(p, shell, "meanwhile"), 0);
      EXPECT_EQ(mkdir_as(p, older, "older"), 0);
      if (refused) {
        EXPECT_EQ(mkdir_as(p, p.service(su), "younger"), EIO);
      }
      p.a.processes().exit(su);
      EXPECT_EQ(mkdir_as(p, shell, "afterwards"), refused ? 0 : EIO);
      EXPECT_EQ(mkdir_as(p, p.service(shell), "next"), 0);
    });
  }
}

TEST(Dependents, TheSupervisorOfAKilledHolderCanStartItAgain) {
  with_pair([](Pair& p) {
    const Pid supervisor = p.service(), holder = p.fork(supervisor);
    p.lock_as(holder, "d/lock");
    p.cut();
    p.write_as(holder, "d/data");
    p.lock_on_b(kExclusive);
    p.heal();
    EXPECT_EQ(p.a.processes().stopped(), Pids{holder});
    EXPECT_EQ(mkdir_as(p, supervisor, "again"), 0);
  });
}

TEST(Dependents, ABarredHolderGivesUpItsLock) {
  with_pair([](Pair& p) {
    const Pid script = p.service(), holder = p.fork(script);
    p.lock_as(holder, "d/lock");
    rt::sleep_for(1s);
    lose_write(p, script);
    EXPECT_EQ(p.a.processes().stopped(), Pids{holder});
    EXPECT_FALSE(p.b_is_locked_out());
  });
}

TEST(Dependents, ABarEndsWithItsService) {
  with_pair([](Pair& p) {
    const Pid script = p.service();
    lose_write(p, script);
    rt::sleep_for(30s);
    EXPECT_EQ(mkdir_as(p, script, "a"), EIO);
    p.a.processes().exit(script);
    rt::sleep_for(30s);
    EXPECT_TRUE(p.a.processes().dependents().empty());
  });
}

TEST(Dependents, AnOldDescriptorOfAChangedFileOnlyAppends) {
  with_pair([](Pair& p) {
    const File log = p.a.open("d/data", O_WRONLY | O_APPEND);
    p.cut();
    p.b.put("d/data", "by b");
    p.heal();
    EXPECT_EQ(p.a.write(p.data, 0, "new"), EIO);
    EXPECT_EQ(p.a.truncate(p.data, 0), EIO);
    EXPECT_EQ(p.a.truncate(log, 0), EIO);
    EXPECT_EQ(p.a.write(log, 4, "!", {.append = true}), 0);
    EXPECT_EQ(p.a.write(p.lock, 0, "new"), 0);
    EXPECT_EQ(p.a.write(p.a.open("d/data", O_RDWR), 0, "B"), 0);
    EXPECT_EQ(p.b.get("d/data"), "By b!");
  });
}

}  // namespace
}  // namespace etcfs::sim
