// Advisory locks between whole nodes: each step of docs/architecture/advisory-locks.md, with what
// can come between.
#include "sim/advisory_bed.h"

namespace etcfs::sim::advisory {
namespace {

TEST(Advisory, AFileOfOneNodeCostsNothing) {
  run([](Bed& bed) {
    Machine& a = bed.boot("a");
    const auto before = a.kv().txns_sent();
    const Time begin = rt::now();
    for (int i = 0; i < 1000; i++) {
      ASSERT_TRUE(a.set(lock(1)));
      expect_refused(a.set(lock(2)));
      ASSERT_TRUE(a.set(unlock(1)));
    }
    EXPECT_EQ(rt::now(), begin);
    EXPECT_EQ(a.kv().txns_sent(), before);
  });
}

TEST(Advisory, NodesExcludeEachOther) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    for (int i = 0; i < 50; i++) {
      ASSERT_TRUE(a.set(lock(1)));
      expect_refused(b.set(lock(1)));  // the same number, another owner
      ASSERT_TRUE(a.set(unlock(1)));
      ASSERT_TRUE(b.set(lock(1)));
      expect_refused(a.set(lock(1)));
      ASSERT_TRUE(b.set(unlock(1)));
    }
    EXPECT_TRUE(bed.key(a.file)->empty());
  });
}

TEST(Advisory, RangesModesAndKinds) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(lock(1, Type::kWrite, 0, 9)));
    ASSERT_TRUE(a.set(lock(1, Type::kRead, 20, 29)));
    ASSERT_TRUE(b.set(lock(2, Type::kWrite, 10, 19)));
    expect_refused(b.set(lock(2, Type::kWrite, 9, 9)));
    expect_refused(b.set(lock(2, Type::kRead, 0, 0)));
    expect_refused(b.set(lock(2, Type::kWrite, 29, 40)));
    ASSERT_TRUE(b.set(lock(2, Type::kRead, 25, 40)));
    expect_refused(a.set(lock(1, Type::kWrite, 20, 29)));  // what it has stays
    expect_refused(b.set(lock(2, Type::kWrite, 22, 22)));
    ASSERT_TRUE(a.set(flocked(1, Type::kWrite)));  // sees no ranges
    expect_refused(b.set(flocked(2, Type::kRead)));
    ASSERT_TRUE(a.set(unlock(1, 3, 5)));  // splits
    ASSERT_TRUE(b.set(lock(2, Type::kWrite, 3, 5)));
    expect_refused(b.set(lock(2, Type::kWrite, 6, 6)));
    ASSERT_TRUE(a.set(lock(1, Type::kRead, 6, 9)));  // weaker
    ASSERT_TRUE(b.set(lock(2, Type::kRead, 6, 9)));
  });
}

TEST(Advisory, FlockChangesItsModeByAskingAgain) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(flocked(1, Type::kRead)));
    ASSERT_TRUE(b.set(flocked(2, Type::kRead)));
    expect_refused(a.set(flocked(1, Type::kWrite)));
    ASSERT_TRUE(b.set(flocked(2, Type::kWrite)));  // a's is gone: flock(2) says so
    ASSERT_TRUE(b.set(flocked(2, Type::kRead)));
    ASSERT_TRUE(a.set(flocked(1, Type::kRead)));
  });
}

TEST(Advisory, GetlkTellsWhoHasIt) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(lock(1, Type::kRead, 5, 9)));
    ASSERT_TRUE(a.set(lock(1, Type::kRead, 10, 19)));  // one lock with its neighbour
    const auto here = a.fs().getlk(a.file, lock(2, Type::kWrite, 7, 7));
    ASSERT_TRUE(here);
    EXPECT_EQ(here->type, Type::kRead);
    EXPECT_EQ(here->start, 5u);
    EXPECT_EQ(here->end, 19u);
    EXPECT_EQ(here->pid, 1001);
    const auto there = b.fs().getlk(b.file, lock(2, Type::kWrite, 0, UINT64_MAX));
    ASSERT_TRUE(there);
    EXPECT_EQ(there->type, Type::kRead);
    EXPECT_EQ(there->start, 5u);
    EXPECT_EQ(there->end, 19u);
    EXPECT_EQ(there->pid, 0);
    EXPECT_EQ(b.fs().getlk(b.file, lock(2, Type::kRead))->type, Type::kUnlock);
    EXPECT_EQ(a.fs().getlk(a.file, lock(1))->type, Type::kUnlock);  // its own
    ASSERT_TRUE(a.set(unlock(1)));
    EXPECT_EQ(b.fs().getlk(b.file, lock(2))->type, Type::kUnlock);
  });
}

TEST(Advisory, AWaitEndsWithTheUnlock) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    for (int i = 0; i < 20; i++) {
      ASSERT_TRUE(a.set(lock(1)));
      Call& waiting = bed.start(b, lock(2));
      rt::sleep_for(std::chrono::milliseconds(1 + 30 * i));
      ASSERT_FALSE(waiting.result);
      ASSERT_TRUE(a.set(unlock(1)));
      rt::sleep_for(std::chrono::milliseconds(i < 2 ? 400 : 10));
      ASSERT_TRUE(waiting.ok()) << i;
      expect_refused(a.set(lock(1)));
      ASSERT_TRUE(b.set(unlock(2)));
    }
  });
}

TEST(Advisory, WaitsOfOneNode) {
  run([](Bed& bed) {
    Machine& a = bed.boot("a");
    ASSERT_TRUE(a.set(lock(1)));
    Call &second = bed.start(a, lock(2)), &third = bed.start(a, lock(3));
    rt::sleep_for(std::chrono::milliseconds(10));
    ASSERT_TRUE(a.set(unlock(1)));
    rt::sleep_for(std::chrono::milliseconds(60));
    const bool first_was_second = second.ok();
    EXPECT_NE(second.ok(), third.ok());
    ASSERT_TRUE(a.set(unlock(first_was_second ? 2 : 3)));
    rt::sleep_for(std::chrono::milliseconds(60));
    EXPECT_TRUE(second.ok() && third.ok());
  });
}

TEST(Advisory, AnInterruptedWaitLeavesNothing) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(lock(1)));
    Call& waiting = bed.start(b, lock(2));
    rt::sleep_for(std::chrono::milliseconds(500));
    ASSERT_EQ(bed.key(a.file)->waiting.size(), 1u);
    waiting.interrupted = true;
    rt::sleep_for(std::chrono::milliseconds(100));
    EXPECT_TRUE(waiting.failed(Reason::kInterrupted));
    EXPECT_TRUE(bed.key(a.file)->waiting.empty());
    ASSERT_TRUE(a.set(unlock(1)));
    EXPECT_TRUE(bed.key(a.file)->empty());
  });
}

// Whatever came first: a lock that was reported is held, one that was not is not.
TEST(Advisory, InterruptedJustWhenItIsGranted) {
  int granted = 0, interrupted = 0;
  for (std::uint64_t seed = 1; seed <= 60; seed++)
    run(seed, [&](Bed& bed) {
      Machine &a = bed.boot("a"), &b = bed.boot("b");
      ASSERT_TRUE(a.set(lock(1)));
      Call& waiting = bed.start(b, lock(2));
      rt::sleep_for(std::chrono::milliseconds(500) + Nanos(bed.runtime.random_below(60'000'000)));
      if (seed % 3 == 0) b.kv().fail_txn(1 + seed % 2, SimFault::kLoseReply);
      waiting.interrupted = seed % 2;
      rt::sleep_for(Nanos(bed.runtime.random_below(55'000'000)));
      Call& unlocking = bed.start(a, unlock(1));
      rt::sleep_for(Nanos(bed.runtime.random_below(3'000'000)));
      waiting.interrupted = true;
      rt::sleep_for(std::chrono::seconds(15));
      ASSERT_TRUE(unlocking.ok());
      ASSERT_TRUE(waiting.result);
      if (waiting.ok()) {
        granted++;
        expect_refused(a.set(lock(1)));
        ASSERT_TRUE(b.set(unlock(2)));
      } else {
        interrupted++;
      }
      EXPECT_TRUE(a.set(lock(1)));
    });
  EXPECT_GT(granted, 3);
  EXPECT_GT(interrupted, 3);
}

TEST(Advisory, ADeadHoldersLockIsFreeAfterATtl) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(b.set(lock(2, Type::kRead, 100, 100)));
    ASSERT_TRUE(a.set(lock(1, Type::kWrite, 0, 9)));
    Call& waiting = bed.start(b, lock(2, Type::kWrite, 0, 9));
    rt::sleep_for(std::chrono::seconds(1));
    ASSERT_FALSE(waiting.result);
    const Time died = rt::now();
    a.crash();
    while (!waiting.result) rt::sleep_for(std::chrono::milliseconds(10));
    EXPECT_TRUE(waiting.ok());
    EXPECT_LT(rt::now() - died, std::chrono::seconds(5));
    EXPECT_EQ(bed.key(b.file)->held.size(), 2u);
  });
}

// Locks in memory die with the X that their node held.
TEST(Advisory, ADeadNodesLocksInMemoryAreFreeAfterATtl) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(lock(1)));
    a.crash();
    Call& waiting = bed.start(b, lock(2));
    rt::sleep_for(std::chrono::seconds(5));
    EXPECT_TRUE(waiting.ok());
  });
}

// Granted to one who is dead already, which nobody knows: the next in the queue has it when they
// do.
TEST(Advisory, ADeadWaiterDelaysAndNoMore) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b"), &c = bed.boot("c");
    ASSERT_TRUE(a.set(lock(1)));
    bed.start(b, lock(2));
    rt::sleep_for(std::chrono::milliseconds(500));
    Call& waiting = bed.start(c, lock(3));
    rt::sleep_for(std::chrono::milliseconds(500));
    b.crash();
    ASSERT_TRUE(a.set(unlock(1)));
    rt::sleep_for(std::chrono::seconds(1));
    EXPECT_FALSE(waiting.result);
    rt::sleep_for(std::chrono::seconds(5));
    EXPECT_TRUE(waiting.ok());
  });
}

TEST(Advisory, ALeavingNodeLeavesNoLocks) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(lock(1)));
    Call& waiting = bed.start(b, lock(2));
    rt::sleep_for(std::chrono::milliseconds(300));
    ASSERT_FALSE(waiting.result);
    bed.in(a, [&] { EXPECT_TRUE(a.node().stop()); });
    rt::sleep_for(std::chrono::milliseconds(200));
    EXPECT_TRUE(waiting.ok());
  });
}

TEST(Advisory, LostRepliesAndLateRequests) {
  for (auto fault : {SimFault::kLoseReply, SimFault::kLoseRequest, SimFault::kLate})
    for (std::uint64_t seed = 1; seed <= 10; seed++)
      run(seed, [&](Bed& bed) {
        Machine &a = bed.boot("a"), &b = bed.boot("b");
        ASSERT_TRUE(a.set(lock(1)));
        expect_refused(b.set(lock(2)));
        ASSERT_TRUE(a.set(unlock(1)));
        // In turn the taking, the change of it, the freeing; perhaps a beat is hit instead.
        b.kv().fail_txn(1, fault);
        ASSERT_TRUE(b.set(lock(2)));
        expect_refused(a.set(lock(1, Type::kRead)));
        b.kv().fail_txn(1, fault);
        ASSERT_TRUE(b.set(lock(2, Type::kRead)));
        ASSERT_TRUE(a.set(lock(1, Type::kRead)));
        b.kv().fail_txn(1, fault);
        ASSERT_TRUE(b.set(unlock(2)));
        ASSERT_TRUE(a.set(lock(1)));
        // Waiting, and giving that up.
        b.kv().fail_txn(1, fault);
        Call& waiting = bed.start(b, lock(2));
        rt::sleep_for(std::chrono::seconds(20));
        ASSERT_EQ(bed.key(a.file)->waiting.size(), 1u);
        b.kv().fail_txn(1, fault);
        b.kv().fail_txn(2, fault);
        waiting.interrupted = true;
        rt::sleep_for(std::chrono::seconds(40));
        EXPECT_TRUE(waiting.failed(Reason::kInterrupted));
        EXPECT_TRUE(bed.key(a.file)->waiting.empty());
        ASSERT_TRUE(a.set(unlock(1)));
        rt::sleep_for(std::chrono::seconds(10));  // late ones
        EXPECT_TRUE(!bed.key(a.file) || bed.key(a.file)->empty());
      });
}

// Both have S; neither may lock in memory.
TEST(Advisory, BothReadAndThenLock) {
  for (std::uint64_t seed = 1; seed <= 20; seed++)
    run(seed, [](Bed& bed) {
      Machine &a = bed.boot("a"), &b = bed.boot("b");
      for (Machine* m : {&a, &b, &a, &b}) {
        ASSERT_TRUE(m->fs().getattr(m->file));
        rt::sleep_for(std::chrono::milliseconds(300));
      }
      Call &x = bed.start(a, lock(1), false), &y = bed.start(b, lock(2), false);
      rt::sleep_for(std::chrono::seconds(3));
      ASSERT_TRUE(x.result && y.result);
      EXPECT_NE(x.ok(), y.ok());
    });
}

TEST(Advisory, TheListComesBackIntoMemory) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(lock(1)));
    expect_refused(b.set(lock(2)));
    ASSERT_TRUE(bed.key(a.file));
    ASSERT_TRUE(a.set(unlock(1)));
    for (int i = 0; i < 60; i++) {
      ASSERT_TRUE(a.set(lock(1)));
      if (i != 59) {
        ASSERT_TRUE(a.set(unlock(1)));
      }
      rt::sleep_for(std::chrono::milliseconds(100));
    }
    EXPECT_FALSE(bed.key(a.file));
    const Time begin = rt::now();
    ASSERT_TRUE(a.set(lock(1, Type::kWrite, 0, 3)));
    EXPECT_EQ(rt::now(), begin);
    expect_refused(b.set(lock(2)));  // and out again, with all of it
    ASSERT_TRUE(bed.key(a.file));
    EXPECT_EQ(bed.key(a.file)->held.size(), 1u);
    ASSERT_TRUE(a.set(unlock(1)));
    ASSERT_TRUE(b.set(lock(2)));
  });
}

TEST(Advisory, OfdLocksGoWithTheirDescriptor) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(lock(77)));  // the kernel names the open file as the owner
    ASSERT_TRUE(a.fs().flush(a.file, a.handle, 5));
    expect_refused(b.set(lock(2)));
    ASSERT_TRUE(a.fs().release(a.file, a.handle, 0));
    EXPECT_TRUE(b.set(lock(2)));
  });
}

TEST(Advisory, ClosingDropsWhatTheProcessHas) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(lock(1, Type::kRead, 0, 5)));
    ASSERT_TRUE(a.set(lock(9, Type::kRead, 0, 5)));
    ASSERT_TRUE(a.set(flocked(1, Type::kRead)));
    expect_refused(b.set(lock(2)));
    const auto before = a.kv().txns_sent();
    ASSERT_TRUE(a.fs().flush(a.file, a.handle, 4));  // of one who has nothing
    EXPECT_EQ(a.kv().txns_sent(), before);
    ASSERT_TRUE(a.fs().flush(a.file, a.handle, 1));
    EXPECT_EQ(bed.key(a.file)->held.size(), 2u);
    ASSERT_TRUE(a.fs().release(a.file, a.handle, 1));
    EXPECT_TRUE(bed.key(a.file)->empty());
  });
}

// The kernel sends no unlock if another thread has closed the descriptor of a waiting request.
void close_during_wait(Bed& bed, Machine& holder, Machine& waiter) {
  ASSERT_TRUE(holder.set(lock(1)));
  const Call& waiting = bed.start(waiter, lock(2));
  rt::sleep_for(std::chrono::milliseconds(500));
  ASSERT_TRUE(waiter.fs().flush(waiter.file, waiter.handle, 2));
  ASSERT_TRUE(holder.set(unlock(1)));
  rt::sleep_for(std::chrono::milliseconds(500));
  ASSERT_TRUE(waiting.ok());
}

TEST(Advisory, ReleaseDropsALockThatWasGrantedAfterTheClose) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    close_during_wait(bed, a, b);
    ASSERT_TRUE(b.fs().release(b.file, b.handle, 0));
    EXPECT_TRUE(a.set(lock(1)));
  });
}

TEST(Advisory, ReleaseKeepsWhatTheProcessHasLockedThroughAnotherHandle) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    close_during_wait(bed, a, b);
    const auto reopened = b.fs().create({}, kRootIno, "f", 0644, O_RDWR);
    ASSERT_TRUE(reopened);
    const fs::Handle closed = std::exchange(b.handle, reopened->open.handle);
    ASSERT_TRUE(b.set(lock(2)));
    ASSERT_TRUE(b.fs().release(b.file, closed, 0));
    expect_refused(a.set(lock(1)));
    ASSERT_TRUE(b.fs().flush(b.file, b.handle, 2));
    EXPECT_TRUE(a.set(lock(1)));
  });
}

// New readers do not pass a writer who waits; but one who has a lock may be whom the writer waits
// for.
TEST(Advisory, WhoComesLaterWaitsLonger) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b"), &c = bed.boot("c");
    ASSERT_TRUE(a.set(lock(1, Type::kRead)));
    Call& writer = bed.start(b, lock(2));
    rt::sleep_for(std::chrono::milliseconds(500));
    Call& reader = bed.start(c, lock(3, Type::kRead));
    Call& again = bed.start(a, lock(1, Type::kRead, 5, 6));
    rt::sleep_for(std::chrono::milliseconds(100));
    EXPECT_TRUE(again.ok());
    EXPECT_FALSE(reader.result);
    ASSERT_TRUE(a.set(unlock(1)));
    rt::sleep_for(std::chrono::milliseconds(20));
    EXPECT_TRUE(writer.ok());
    EXPECT_FALSE(reader.result);
    ASSERT_TRUE(b.set(unlock(2)));
    rt::sleep_for(std::chrono::milliseconds(20));
    EXPECT_TRUE(reader.ok());
  });
}

// Waiting behind a waiter is a courtesy: it might be waiting for us, by way of another file.
TEST(Advisory, AQueueIsNoDeadlock) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b"), &c = bed.boot("c");
    ASSERT_TRUE(a.set(lock(1, Type::kRead)));
    Call& writer = bed.start(b, lock(2));
    rt::sleep_for(std::chrono::milliseconds(500));
    Call& reader = bed.start(c, lock(3, Type::kRead));
    rt::sleep_for(std::chrono::seconds(1));
    EXPECT_FALSE(writer.result);
    EXPECT_TRUE(reader.ok());
  });
}

TEST(Advisory, TooManyLocksAreRefused) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    Result<void> r;
    std::uint64_t n = 0;
    for (; n < 10'000 && r; n++) r = a.set(lock(1, Type::kWrite, 2 * n, 2 * n));
    ASSERT_FALSE(r);
    EXPECT_EQ(r.error(), Reason::kNoLocks);
    EXPECT_EQ(n, 4001u);
    expect_refused(b.set(lock(2, Type::kWrite, 7998, 7998)));
    ASSERT_TRUE(a.set(unlock(1)));
    EXPECT_TRUE(b.set(lock(2)));
  });
}

TEST(Advisory, TheKeyGoesWithTheFile) {
  run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    ASSERT_TRUE(a.set(lock(1)));
    expect_refused(b.set(lock(2)));
    ASSERT_TRUE(a.fs().flush(a.file, a.handle, 1));
    ASSERT_TRUE(a.fs().release(a.file, a.handle, 0));
    ASSERT_TRUE(b.fs().release(b.file, b.handle, 0));
    rt::sleep_for(std::chrono::milliseconds(200));
    ASSERT_TRUE(bed.key(a.file));
    ASSERT_TRUE(b.fs().unlink({}, kRootIno, "f"));
    ASSERT_TRUE(b.fs().syncfs());
    rt::sleep_for(std::chrono::seconds(1));
    EXPECT_FALSE(bed.key(a.file));
  });
}

}  // namespace
}  // namespace etcfs::sim::advisory
