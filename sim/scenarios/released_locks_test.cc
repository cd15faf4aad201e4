// A fenced node repeats a change only if no other node has had the locks that it released since.
#include "sim/scenarios/rejoin_fixture.h"

namespace etcfs::sim {
namespace {

TEST(Rejoin, AChangeUnderAReleasedLockNeedsThatLockToo) {
  for (const bool conflict : {false, true}) {
    with_pair([conflict](Pair& p) {
      p.cut();
      EXPECT_EQ(p.a.lock(p.lock, kExclusive), 0);
      EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
      EXPECT_EQ(p.a.lock(p.lock, kUnlock), 0);
      if (conflict) p.lock_on_b(kExclusive);
      p.heal();
      EXPECT_FALSE(p.a.holds_lost_lock(p.lock));
      EXPECT_FALSE(p.b_is_locked_out());
      EXPECT_EQ(p.b.get("d/data"), conflict ? "old" : "new");
    });
  }
}

TEST(Rejoin, ARemovedLockFileIsNoProofIfAnotherNodeCreatedItAgain) {
  for (const bool conflict : {false, true}) {
    with_pair([conflict](Pair& p) {
      EXPECT_EQ(p.a.lock(p.lock, kExclusive), 0);
      EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
      EXPECT_EQ(p.a.unlink("d/lock"), 0);
      EXPECT_EQ(p.a.try_close(p.lock, kExclusive.owner), 0);
      rt::sleep_for(300ms);  // the removal commits, the data stays buffered
      p.cut();
      rt::sleep_for(5s);
      if (conflict) {
        EXPECT_EQ(p.b.create("d/lock"), 0);
        EXPECT_EQ(p.b.syncfs(), 0);
      }
      p.heal();
      EXPECT_EQ(p.b.get("d/data"), conflict ? "old" : "new");
    });
  }
}

// As in `(flock 9; echo new > file) 9> lock`.
TEST(Rejoin, AReleasedLockCoversTheShellButNotAnotherLocksHolder) {
  for (const bool identified : {true, false}) {
    with_pair([identified](Pair& p) {
      p.add_files({"primary", "shell"});
      const Pid primary = p.fork(), shell = p.fork();
      const File lock = p.open_as(shell, "d/lock");
      p.cut();
      p.heal();  // the next epoch still knows who has opened the file
      for (const char* path : {"d/lock", "e/primary", "e/shell"}) p.a.put(path, "old");
      p.lock_as(primary, "e/primary");
      EXPECT_EQ(p.a.syncfs(), 0);
      p.cut();
      p.as(identified ? p.fork(shell) : 0, [&] { return p.a.lock(lock, kWholeFlock); });
      p.write_as(shell, "e/shell");
      EXPECT_EQ(p.a.try_close(lock, kWholeFlock.owner), 0);
      p.write_as(primary, "e/primary");
      p.lock_on_b(kWholeFlock);
      p.heal();
      p.a.await_rejoin(2);
      EXPECT_EQ(p.written_files(), identified ? NameList{"primary"} : NameList{});
      EXPECT_EQ(p.a.processes().stopped(), identified ? Pids{} : Pids{primary});
    });
  }
}

TEST(Rejoin, AReleasedLockCoversAProcessWithAReusedOwnerId) {
  with_pair([](Pair& p) {
    p.add_files({"first", "second", "unrelated"});
    const Pid first = p.fork(), second = p.fork(), unrelated = p.fork();
    p.cut();
    const File closed = p.lock_as(first, "d/lock");
    p.write_as(first, "e/first");
    const File reused = p.lock_as(second, "d/lock");
    p.a.close(closed);
    p.write_as(second, "e/second");
    p.a.close(reused);
    p.write_as(unrelated, "e/unrelated");
    p.lock_on_b(kExclusive);
    p.heal();
    EXPECT_EQ(p.written_files(), NameList{"unrelated"});
  });
}

TEST(Rejoin, AReleasedLockCoversTheReceiverOfADescriptorWithAReusedOwnerId) {
  with_pair([](Pair& p) {
    p.add_files({"receiver", "unrelated"});
    const Pid taker = p.fork(), receiver = p.fork(), unrelated = p.fork();
    const File closed = p.open_as(taker, "d/lock"), reused = p.open_as(taker, "d/lock");
    const LockRequest ofd{.type = LockRequest::Type::kWrite,
                          .owner = SimProcesses::ofd_owner(reused.handle)};
    p.cut();
    for (const File& file : {closed, reused}) p.as(taker, [&] { return p.a.lock(file, ofd); });
    p.a.close(closed);
    p.a.processes().pass_descriptor(receiver, reused.handle);
    p.write_as(receiver, "e/receiver");
    p.as(taker, [&] { return p.a.lock(reused, {.owner = ofd.owner}); });
    p.write_as(unrelated, "e/unrelated");
    p.lock_on_b(kExclusive);
    p.heal();
    EXPECT_EQ(p.written_files(), NameList{"unrelated"});
  });
}

TEST(Rejoin, AReusedOwnerIdIsStillRecognizedAfterARejoin) {
  with_pair([](Pair& p) {
    p.add_files({"second", "unrelated"});
    const Pid first = p.fork(), second = p.fork(), unrelated = p.fork();
    const LockRequest free{.type = LockRequest::Type::kWrite, .end = 0, .owner = 1};
    const LockRequest taken{.type = LockRequest::Type::kWrite, .start = 1, .owner = 2};
    const File closed = p.lock_as(first, "d/lock", free);
    const File in_the_way = p.lock_as(p.fork(), "d/lock", taken);
    const File reused = p.open_as(second, "d/lock");
    p.a.as_process(second, [&] { EXPECT_EQ(p.a.lock(reused, kExclusive), EAGAIN); });
    EXPECT_EQ(p.a.try_close(in_the_way, taken.owner), 0);
    p.cut();
    p.heal();
    for (const char* path : {"e/second", "e/unrelated"}) p.a.put(path, "old");
    p.as(second, [&] { return p.a.lock(reused, free); });
    p.a.close(closed);
    EXPECT_EQ(p.a.syncfs(), 0);
    p.cut();
    p.write_as(second, "e/second");
    p.a.close(reused);
    p.write_as(unrelated, "e/unrelated");
    p.lock_on_b(kExclusive);
    p.heal();
    p.a.await_rejoin(2);
    EXPECT_EQ(p.written_files(), NameList{"unrelated"});
  });
}

TEST(Rejoin, EachReleasedRangeHasItsOwnProof) {
  with_pair([](Pair& p) {
    p.add_files({"1", "2"});
    const auto byte = [](std::uint64_t n) {
      return LockRequest{.type = LockRequest::Type::kWrite, .start = n, .end = n, .owner = n};
    };
    EXPECT_EQ(p.a.lock(p.lock, byte(3)), 0);
    rt::sleep_for(1s);
    p.cut();
    for (const std::uint64_t n : {1U, 2U}) {
      const Pid pid = p.fork();
      const File lock = p.lock_as(pid, "d/lock", byte(n));
      p.write_as(pid, "e/" + std::to_string(n));
      EXPECT_EQ(p.a.try_close(lock, n), 0);
    }
    p.lock_on_b(byte(1));
    p.heal();
    EXPECT_EQ(p.written_files(), NameList{"2"});
  });
}

LockRequest one_byte(std::uint64_t n, LockRequest::Type type = LockRequest::Type::kWrite) {
  return {.type = type, .start = n, .end = n, .owner = 1};
}

// A has written under bytes 1 and 5, and then applied `afterwards`. On return, A claims bytes 1 to
// 5 again and needs 3 s more to repeat its write. The result is B's descriptor of the lock file.
File pause_in_rejoin(Pair& p, const std::vector<LockRequest>& afterwards) {
  p.add_files({"lock"});
  const File lock = p.a.open("e/lock", O_RDWR);
  p.cut();
  for (const std::uint64_t n : {1U, 5U}) EXPECT_EQ(p.a.lock(lock, one_byte(n)), 0);
  EXPECT_EQ(p.a.write(p.data, 0, "new"), 0);
  for (const LockRequest& request : afterwards) EXPECT_EQ(p.a.lock(lock, request), 0);
  rt::sleep_for(5s);
  bool rejoining = false;
  p.cluster.etcd().set_observer([&](const meta::WatchEvent& event) {
    rejoining = rejoining || event.kv.key.starts_with(p.cluster.keys().all("lock"));
  });
  p.a.kv().set_partitioned(false);
  while (!rejoining) rt::sleep_for(100us);
  p.cluster.etcd().set_observer({});
  p.a.device().set_options({.turn = 4s});
  rt::sleep_for(1s);
  p.a.device().set_options({});
  return p.b.open("e/lock", O_RDWR);
}

TEST(Rejoin, ReleasedLocksRefuseNoRequestOfAnotherNode) {
  for (const bool test : {false, true}) {
    with_pair([test](Pair& p) {
      const File file = pause_in_rejoin(p, {kUnlock});
      const Time begin = rt::now();
      if (test)
        EXPECT_EQ(p.b.fs().getlk(file.ino, one_byte(3))->type, LockRequest::Type::kUnlock);
      else
        EXPECT_EQ(p.b.lock(file, one_byte(3)), 0);
      EXPECT_GT(rt::now() - begin, 2s);
      EXPECT_LT(rt::now() - begin, 4s);
      p.a.await_rejoin(1);
      EXPECT_EQ(p.b.get("d/data"), "new");
    });
  }
}

TEST(Rejoin, ASignalEndsTheWaitForReleasedLocks) {
  with_pair([](Pair& p) {
    const File file = pause_in_rejoin(p, {kUnlock});
    const Time begin = rt::now();
    fs::Caller caller;
    caller.interrupted = [begin] { return rt::now() > begin + 500ms; };
    const Result<void> locked = p.b.fs().setlk(caller, file.ino, file.handle, one_byte(1), false);
    EXPECT_TRUE(!locked && locked.error() == Reason::kInterrupted);
    EXPECT_LT(rt::now() - begin, 1s);
    p.a.await_rejoin(1);
  });
}

TEST(Rejoin, ReleasedLocksAreHeldAlsoWhereTheyOverlapAHeldLock) {
  using Type = LockRequest::Type;
  const std::vector<LockRequest> keep_a_byte_between = {one_byte(3), one_byte(1, Type::kUnlock),
                                                        one_byte(5, Type::kUnlock)};
  const std::vector<LockRequest> downgrade = {one_byte(5, Type::kRead)};
  for (const std::vector<LockRequest>& afterwards : {keep_a_byte_between, downgrade}) {
    with_pair([&](Pair& p) {
      const File file = pause_in_rejoin(p, afterwards);
      const Time begin = rt::now();
      EXPECT_EQ(p.b.lock(file, one_byte(5, Type::kRead), /*wait=*/true), 0);
      EXPECT_GT(rt::now() - begin, 2s);
      EXPECT_EQ(p.b.get("d/data"), "new");
      p.a.await_rejoin(1);
      EXPECT_EQ(p.b.lock(file, {.type = Type::kWrite, .start = 3, .end = 5, .owner = 1}),
                EWOULDBLOCK);
    });
  }
}

}  // namespace
}  // namespace etcfs::sim
