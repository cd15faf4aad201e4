#include "cluster/lock_service.h"

#include <gtest/gtest.h>

#include "tests/fixtures/lock_test_bed.h"

namespace etcfs::cluster {
namespace {

using namespace test;
constexpr Family kF{7};

TEST(LockService, FreeFamilyIsTakenAndLoadedInOneTransaction) {
  run_sim(1, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a");
    a.put(kKeys.inode(Ino{kF, 0}), "dir");
    a.put(kKeys.inode(Ino{kF, 5}), "file");
    a.put(kKeys.inode(Ino{Family{8}, 0}), "other");
    ASSERT_TRUE(a.stream->sync());
    ASSERT_TRUE(a.acquire(kF, kBothX));
    EXPECT_EQ(a.locks->counters().acquire_txns, 1u);
    EXPECT_EQ(a.locks->usable(kF), kBothX);
    const auto& got = a.client.loaded;
    ASSERT_EQ(got.size(), 2u);
    EXPECT_EQ(got[0].value, "dir");
    EXPECT_EQ(got[1].value, "file");
    EXPECT_TRUE(stands(server, kKeys.lock(kF, "a", Epoch{1})));
    ASSERT_TRUE(a.acquire(kF, kBothS));  // covered: nothing to do
    EXPECT_EQ(a.locks->counters().acquire_txns, 1u);
  });
}

TEST(LockService, LoadsOnlyThePartThatIsNew) {
  run_sim(2, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a");
    for (std::uint32_t i = 0; i < 600; ++i) a.put(kKeys.inode(Ino{kF, i}), std::to_string(i));
    ASSERT_TRUE(a.stream->sync());
    ASSERT_TRUE(a.acquire(kF, kNamesS));
    EXPECT_EQ(a.client.loaded.size(), 1u);
    ASSERT_TRUE(a.acquire(kF, kFilesS));
    EXPECT_EQ(a.client.loaded.size(), 512u);
    EXPECT_EQ(a.client.loaded[0].value, "1");
    ASSERT_TRUE(a.acquire(kF, kBothX));  // alone: an upgrade is one transaction, and loads nothing
    EXPECT_TRUE(a.client.loaded.empty());
    EXPECT_EQ(a.locks->counters().acquire_txns, 3u);
    EXPECT_EQ(a.locks->usable(kF), kBothX);
  });
}

TEST(LockService, IdleHolderGivesUpAtOnce) {
  run_sim(3, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    std::map<std::pair<Family, bool>, int> truth;
    ASSERT_TRUE(a.operate(kF, kBothX, truth));
    rt::sleep_for(1s);
    const Time begin = rt::now();
    ASSERT_TRUE(b.operate(kF, kBothX, truth));
    EXPECT_LT(rt::now() - begin, 30ms);
    EXPECT_EQ(a.client.asked, 1);
    EXPECT_FALSE(a.locks->contended(kF));  // once is not enough
    EXPECT_TRUE(a.locks->usable(kF).none());
    EXPECT_FALSE(stands(server, kKeys.lock(kF, "a", Epoch{1})));
    EXPECT_EQ(keys_under(server, kKeys.all("want")), 0u);
    for (int i = 0; i < 2; i++) {  // four seconds between a's two releases, then one
      rt::sleep_for(i == 0 ? 4s : 1s);
      ASSERT_TRUE(a.operate(kF, kBothX, truth));
      ASSERT_TRUE(b.operate(kF, kBothX, truth));
      EXPECT_EQ(a.locks->contended(kF), i == 1);
    }
    rt::sleep_for(5s);
    EXPECT_FALSE(a.locks->contended(kF));
    expect_exclusion(server);
  });
}

LockModes file(std::uint32_t index, LockMode mode) {
  return {LockMode::kNone, FileModes::one(index, mode)};
}

// Who is asked for one file keeps the others; two writers of two files never meet again.
TEST(LockService, FilesOfOneFamilyHaveHoldersOfTheirOwn) {
  run_sim(23, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b"), c(server, "c");
    for (std::uint32_t i = 1; i < 20; ++i) a.put(kKeys.inode(Ino{kF, i}), std::to_string(i));
    ASSERT_TRUE(a.stream->sync());
    ASSERT_TRUE(a.acquire(kF, file(1, LockMode::kExclusive)));
    EXPECT_TRUE(a.locks->usable(kF).files.all(LockMode::kExclusive));  // nobody else: all of it
    rt::sleep_for(1s);
    ASSERT_TRUE(b.acquire(kF, file(5, LockMode::kExclusive)));
    EXPECT_EQ(b.locks->usable(kF).files.ranges(),
              (std::vector<FileRange>{{5, 5, LockMode::kExclusive}}));
    ASSERT_EQ(b.client.loaded.size(), 1u);
    EXPECT_EQ(b.client.loaded[0].value, "5");
    EXPECT_EQ(a.locks->usable(kF).files.ranges(),
              (std::vector<FileRange>{{0, 4, LockMode::kExclusive},
                                      {6, kMaxIndex, LockMode::kExclusive}}));
    const auto txns = a.locks->counters().acquire_txns + b.locks->counters().acquire_txns;
    for (int i = 0; i < 100; ++i) {
      ASSERT_TRUE(a.acquire(kF, file(4, LockMode::kExclusive)));
      ASSERT_TRUE(b.acquire(kF, file(5, LockMode::kExclusive)));
    }
    EXPECT_EQ(a.locks->counters().acquire_txns + b.locks->counters().acquire_txns, txns);
    // A third reads one of each.
    ASSERT_TRUE(c.acquire(kF, {LockMode::kNone, FileModes::range(4, 5, LockMode::kShared)}));
    EXPECT_EQ(a.locks->usable(kF).files.at(4), LockMode::kShared);
    EXPECT_EQ(a.locks->usable(kF).files.at(3), LockMode::kExclusive);
    EXPECT_EQ(b.locks->usable(kF).files.at(5), LockMode::kShared);
    expect_exclusion(server);
  });
}

// A node that only receives grants folds them in time: a release and a taking still fit a
// transaction.
TEST(LockService, ManyGrantsAreFolded) {
  run_sim(25, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    ASSERT_TRUE(a.acquire(kF, kFilesX));
    for (std::uint32_t i = 1; i <= 300; i += 2)
      ASSERT_TRUE(b.acquire(kF, file(i, LockMode::kExclusive)));
    EXPECT_EQ(b.locks->counters().grants, 150u);
    EXPECT_LT(keys_under(server, kKeys.family_locks(kF)), 20u);
    rt::sleep_for(1s);
    ASSERT_TRUE(a.acquire(kF, kFilesX));
    EXPECT_TRUE(b.locks->usable(kF).none());
    EXPECT_TRUE(a.locks->usable(kF).files.all(LockMode::kExclusive));
    expect_exclusion(server);
  });
}

TEST(LockService, WhatIsFreeComesAlong) {
  run_sim(24, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    ASSERT_TRUE(b.acquire(kF, kNamesX));
    const LockNeed need{kF, file(3, LockMode::kShared), kBothX};
    ASSERT_TRUE(a.locks->acquire({&need, 1}));
    EXPECT_TRUE(a.locks->usable(kF).files.all(LockMode::kExclusive));  // the hint, where free
    EXPECT_EQ(a.locks->usable(kF).names, LockMode::kNone);             // and only there
    EXPECT_EQ(b.client.asked, 0);
    expect_exclusion(server);
  });
}

// A hand-over is two commits: the want, and the release that carries the grant.
TEST(LockService, ReleaseGrantsToWhoHasAsked) {
  run_sim(21, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    a.put(counter_key(kF, true), "7");
    ASSERT_TRUE(a.stream->sync());
    ASSERT_TRUE(a.acquire(kF, kBothX));
    rt::sleep_for(1s);
    ASSERT_TRUE(b.acquire(kF, kNamesX));
    EXPECT_EQ(b.locks->counters().acquire_txns, 1u);  // which found it held, and asked
    EXPECT_EQ(b.locks->counters().grants, 1u);
    EXPECT_EQ(b.client.families[kF].counter[true], "7");
    EXPECT_TRUE(stands(server, kKeys.grant(kF, "b", Epoch{1}, 1)));
    EXPECT_FALSE(stands(server, kKeys.lock(kF, "b", Epoch{1})));
    EXPECT_EQ(keys_under(server, kKeys.all("want")), 0u);
    EXPECT_EQ(a.locks->usable(kF), kFilesX);
    // The next change of b's record takes the grant into it.
    ASSERT_TRUE(b.acquire(kF, kBothX));
    EXPECT_EQ(keys_under(server, kKeys.family_locks(kF)), 2u);
    EXPECT_EQ(b.locks->counters().grants, 2u);
    rt::sleep_for(100ms);
    ASSERT_TRUE(a.acquire(kF, kBothX));
    EXPECT_TRUE(b.locks->usable(kF).none());
    EXPECT_FALSE(stands(server, kKeys.grant(kF, "b", Epoch{1}, 1)));
    EXPECT_FALSE(stands(server, kKeys.grant(kF, "b", Epoch{1}, 2)));
    expect_exclusion(server);
  });
}

// One operation after the other, until `end`.
void hammer(rt::Group& ops, Node& node, const LockModes& modes,
            std::map<std::pair<Family, bool>, int>& truth, const bool& end) {
  ops.spawn([&, modes] {
    while (!end) {
      ASSERT_TRUE(node.operate(kF, modes, truth));
      rt::sleep_for(100us);
    }
  });
}

TEST(LockService, WhoWaitsHereIsAskedForWithTheRelease) {
  run_sim(22, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    std::map<std::pair<Family, bool>, int> truth;
    bool end = false;
    rt::Group ops(runtime);
    for (Node* n : {&a, &b, &a, &b, &a, &b}) hammer(ops, *n, kNamesX, truth, end);
    rt::sleep_for(100ms);
    const auto grants = a.locks->counters().grants;
    const auto takings = a.locks->counters().acquire_txns;
    rt::sleep_for(1s);
    EXPECT_GT(a.locks->counters().grants, grants + 2);  // one in 2 * 120 ms and a bit
    EXPECT_LT(a.locks->counters().acquire_txns, takings + 5);
    end = true;
    ops.wait();
    expect_exclusion(server);
  });
}

// An asker that goes away, at any moment of the hand-over, leaves no record behind that nobody
// means.
TEST(LockService, GrantToAnAskerThatHasGoneIsGivenBack) {
  int granted = 0;
  for (std::uint64_t seed = 1; seed <= 60; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [&](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      sim::SimKvOptions faults;
      faults.lose_reply = seed % 3 == 0 ? 1500 : 0;
      Node a(server, "a"), b(server, "b", {}, faults), c(server, "c");
      ASSERT_TRUE(a.acquire(kF, kBothX));
      rt::sleep_for(1s);
      rt::Group ops(runtime);
      ops.spawn([&] { (void)b.acquire(kF, kBothX); });
      rt::sleep_for(Nanos(runtime.random_below(8'000'000)));
      ops.kill();
      rt::sleep_for(3s);
      if (b.locks->usable(kF).none()) {
        rt::sleep_for(1s);
        ASSERT_TRUE(c.acquire(kF, kBothX));
        EXPECT_TRUE(b.locks->usable(kF).none());
      } else {
        ++granted;
      }
      expect_exclusion(server);
    });
  }
  EXPECT_GT(granted, 0);
  EXPECT_LT(granted, 60);
}

TEST(LockService, AskedForSharedAnExclusiveHolderKeepsShared) {
  run_sim(4, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    std::map<std::pair<Family, bool>, int> truth;
    ASSERT_TRUE(a.operate(kF, kBothX, truth));
    rt::sleep_for(1s);
    ASSERT_TRUE(b.operate(kF, kNamesS, truth));
    EXPECT_EQ(a.locks->usable(kF), (LockModes{LockMode::kShared, LockMode::kExclusive}));
    EXPECT_EQ(b.locks->usable(kF), kNamesS);
    ASSERT_TRUE(b.operate(kF, kFilesX, truth));  // the other part does not touch the first
    EXPECT_EQ(a.locks->usable(kF), kNamesS);
    EXPECT_EQ(b.locks->usable(kF), (LockModes{LockMode::kShared, LockMode::kExclusive}));
    expect_exclusion(server);
  });
}

TEST(LockService, TwoThatUpgradeAtOnceBothGetIt) {
  for (std::uint64_t seed = 1; seed <= 30; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      Node a(server, "a"), b(server, "b"), c(server, "c");
      std::map<std::pair<Family, bool>, int> truth;
      for (Node* n : {&a, &b, &c}) ASSERT_TRUE(n->operate(kF, kNamesS, truth));
      const Time begin = rt::now();
      rt::Group ops(runtime);
      for (Node* n : {&a, &b, &c})
        ops.spawn([&, n] { EXPECT_TRUE(n->operate(kF, kNamesX, truth)); });
      ops.wait();
      EXPECT_LT(rt::now() - begin, 500ms);
      EXPECT_EQ((truth[{kF, true}]), 3);
      expect_exclusion(server);
    });
  }
}

TEST(LockService, HammeringHolderKeepsItsMinimumAndThenGivesWay) {
  run_sim(5, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    std::map<std::pair<Family, bool>, int> truth;
    bool end = false;
    std::map<NodeName, int> served;
    Nanos longest{};
    rt::Group ops(runtime);
    for (Node* n : {&a, &b})
      ops.spawn([&, n] {
        while (!end) {
          const Time begin = rt::now();
          ASSERT_TRUE(n->operate(kF, kNamesX, truth));
          longest = std::max<Nanos>(longest, rt::now() - begin);
          ++served[n->name];
          rt::sleep_for(100us);
        }
      });
    rt::sleep_for(5s);
    end = true;
    ops.wait();
    EXPECT_GT(served["a"], 2000);  // batches, not one each
    EXPECT_GT(served["b"], 2000);
    EXPECT_LT(longest, 160ms);  // both change names: longer turns
    EXPECT_LT(a.client.grants, 300);
    EXPECT_GT(a.client.grants, 17);  // and no time is lost between them
    expect_exclusion(server);
  });
}

TEST(LockService, AReaderWaitsForTheMinimumOnly) {
  run_sim(5, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    std::map<std::pair<Family, bool>, int> truth;
    bool end = false;
    Nanos longest{};
    rt::Group ops(runtime);
    hammer(ops, a, kNamesX, truth, end);
    ops.spawn([&] {
      for (int i = 0; i < 2000; i++) {
        rt::sleep_for(100us);
        const Time begin = rt::now();
        ASSERT_TRUE(b.operate(kF, kNamesS, truth));
        longest = std::max<Nanos>(longest, rt::now() - begin);
      }
      end = true;
    });
    ops.wait();
    EXPECT_GT(longest, 30ms);  // it had to wait for the one who changes
    EXPECT_LT(longest, 80ms);
    expect_exclusion(server);
  });
}

TEST(LockService, WriterIsNotStarvedByReaders) {
  run_sim(6, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b"), c(server, "c");
    std::map<std::pair<Family, bool>, int> truth;
    bool end = false;
    rt::Group ops(runtime);
    for (Node* n : {&a, &b}) hammer(ops, *n, kNamesS, truth, end);
    rt::sleep_for(100ms);
    for (int i = 0; i < 10; ++i) {
      const Time begin = rt::now();
      ASSERT_TRUE(c.operate(kF, kNamesX, truth));
      EXPECT_LT(rt::now() - begin, 300ms);
      rt::sleep_for(100ms);
    }
    end = true;
    ops.wait();
  });
}

TEST(LockService, SleepingAskerIsPassedOver) {
  run_sim(7, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    meta::Txn txn;  // b has asked and never takes
    txn.success.emplace_back(meta::PutOp{kKeys.want(kF, "b", Epoch{1}),
                                         meta::encode(record_of(kBothX)), b.membership.lease()});
    b.kv.set_partitioned(true);
    ASSERT_TRUE(server.txn(txn).done());
    const Time begin = rt::now();
    ASSERT_TRUE(a.acquire(kF, kNamesX));
    EXPECT_GE(rt::now() - begin, 50ms);
    EXPECT_LT(rt::now() - begin, 200ms);
  });
}

TEST(LockService, StrayWantOfOursIsDeleted) {
  run_sim(8, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a");
    meta::Txn txn;
    txn.success.emplace_back(
        meta::PutOp{kKeys.want(kF, "a", Epoch{1}), meta::encode(record_of(kBothX)), 0});
    ASSERT_TRUE(server.txn(txn).done());
    rt::sleep_for(1s);
    EXPECT_EQ(keys_under(server, kKeys.all("want")), 0u);
  });
}

TEST(LockService, RenameOfTwoFamiliesFromBothSidesMakesProgress) {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      Node a(server, "a"), b(server, "b");
      rt::Group ops(runtime);
      int done = 0;
      for (Node* n : {&a, &b})
        ops.spawn([&, n] {
          for (int i = 0; i < 50; ++i) {
            const LockNeed needs[] = {{Family{9}, kNamesX}, {Family{8}, kNamesX}};
            const Time begin = rt::now();
            do {
              ASSERT_TRUE(n->locks->acquire(needs));
            } while (!n->locks->usable(Family{8}).covers(kNamesX) ||
                     !n->locks->usable(Family{9}).covers(kNamesX));
            n->locks->note_served(Family{8});
            n->locks->note_served(Family{9});
            EXPECT_LT(rt::now() - begin, 1s);
            ++done;
            rt::sleep_for(200us);
          }
        });
      ops.wait();
      EXPECT_EQ(done, 100);
      expect_exclusion(server);
    });
  }
}

TEST(LockService, WalkingAheadTakesWhatIsFree) {
  run_sim(9, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    ASSERT_TRUE(b.acquire(Family{130}, kNamesX));
    std::vector<Family> families;
    for (std::uint64_t f = 100; f < 200; ++f) {
      families.push_back(Family{f});
      a.put(kKeys.inode(Ino{Family{f}, 0}), std::to_string(f));
    }
    ASSERT_TRUE(a.stream->sync());
    ASSERT_TRUE(a.locks->acquire_ahead(families, kBothS));
    EXPECT_EQ(a.locks->counters().ahead, 99u);
    EXPECT_EQ(a.locks->held_families(), 99u);
    EXPECT_EQ(a.locks->counters().acquire_txns, 2u);
    EXPECT_TRUE(a.locks->usable(Family{130}).none());
    EXPECT_EQ(a.locks->usable(Family{131}), kBothS);
    EXPECT_EQ(a.client.families[Family{131}].counter[true], "131");
    EXPECT_EQ(b.client.asked, 0);
    expect_exclusion(server);
  });
}

TEST(LockService, AdoptedFamilyIsOursFromBirthAndAbandonedOneGone) {
  run_sim(10, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    meta::Step birth;
    birth.put(kKeys.inode(Ino{kF, 0}), "1");
    a.locks->adopt(birth, kF);
    a.stream->append(std::move(birth));
    EXPECT_EQ(a.locks->usable(kF), kBothX);
    ASSERT_TRUE(a.stream->sync());  // before that nobody else can know the family
    ASSERT_TRUE(b.acquire(kF, kBothS));
    EXPECT_EQ(b.client.families[kF].counter[true], "1");
    ASSERT_TRUE(a.acquire(kF, kBothX));
    meta::Step death;
    death.erase(kKeys.inode(Ino{kF, 0}));
    int committed = 0;
    death.on_commit = [&] { ++committed; };
    a.locks->abandon(death, kF);
    a.stream->append(std::move(death));
    EXPECT_TRUE(a.locks->usable(kF).none());
    ASSERT_TRUE(a.acquire(kF, kNamesS));  // waits until the delete has committed
    EXPECT_EQ(committed, 1);
    EXPECT_TRUE(a.client.loaded.empty());
    EXPECT_TRUE(stands(server, kKeys.lock(kF, "a", Epoch{1})));
    expect_exclusion(server);
  });
}

TEST(LockService, LocksOfADeadNodeAreVoidOnceItIsFenced) {
  run_sim(11, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a");
    {
      Node b(server, "b");
      ASSERT_TRUE(b.acquire(kF, kBothX));
      ASSERT_TRUE(b.acquire(Family{8}, kBothX));
      meta::LockRecord marked = record_of(kBothX);
      marked.in_place.push_back({0, 5, LockMode::kExclusive});
      b.put(kKeys.lock(Family{8}, "b", Epoch{1}), meta::encode(marked));
      ASSERT_TRUE(b.stream->sync());
    }
    const Time begin = rt::now();
    ASSERT_TRUE(a.acquire(kF, kBothX));
    EXPECT_GT(rt::now() - begin, 2s);
    EXPECT_LT(rt::now() - begin, 4s);
    EXPECT_FALSE(stands(server, kKeys.lock(kF, "b", Epoch{1})));
    ASSERT_TRUE(a.acquire(Family{8}, kNamesX));
    EXPECT_LT(rt::now() - begin, 4s);
    EXPECT_TRUE(stands(server, kKeys.lock(Family{8}, "b", Epoch{1})));  // the marks still matter
    ASSERT_TRUE(a.acquire(Family{8}, kBothX));
    EXPECT_GT(rt::now() - begin, 30s);
    EXPECT_FALSE(stands(server, kKeys.lock(Family{8}, "b", Epoch{1})));
    expect_exclusion(server);
  });
}

TEST(LockService, JanitorRemovesWhatDeadEpochsLeft) {
  run_sim(15, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a");
    ASSERT_TRUE(a.acquire(kF, kNamesX));
    std::vector<Family> families;
    for (std::uint64_t f = 100; f < 1700; ++f) families.push_back(Family{f});
    {
      Node b(server, "b");
      ASSERT_TRUE(b.locks->acquire_ahead(families, kBothS));
      EXPECT_EQ(b.locks->held_families(), 1600u);
      meta::LockRecord marked = record_of(kBothX);
      marked.in_place.push_back({0, 5, LockMode::kExclusive});
      b.put(kKeys.lock(Family{100}, "b", Epoch{1}), meta::encode(marked));
      ASSERT_TRUE(b.stream->sync());
    }
    rt::sleep_for(10s);
    EXPECT_EQ(keys_under(server, kKeys.all("lock")), 2u);  // a's, and the one with marks
    EXPECT_TRUE(stands(server, kKeys.lock(Family{100}, "b", Epoch{1})));
    EXPECT_TRUE(stands(server, kKeys.lock(kF, "a", Epoch{1})));
    ASSERT_TRUE(a.locks->acquire_ahead(families, kBothS));
    EXPECT_EQ(a.locks->held_families(), 1600u);  // kF, and all but the marked one
    expect_exclusion(server);
  });
}

TEST(LockService, LateTakingIsPutRightWhenSomebodyWantsTheFamily) {
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      Node a(server, "a"), b(server, "b");
      a.kv.fail_txn(1, sim::SimFault::kLate);
      rt::Group ops(runtime);
      ops.spawn([&] { ASSERT_TRUE(a.acquire(kF, kNamesX)); });
      ops.wait();
      // Given up again, while the first try may still be under way.
      const Family family[] = {kF};
      rt::sleep_for(20ms);
      a.locks->release_idle(family);
      rt::sleep_for(15s);
      const Time begin = rt::now();
      ASSERT_TRUE(b.acquire(kF, kBothX));
      EXPECT_LT(rt::now() - begin, 1s);
      expect_exclusion(server);
    });
  }
}

// A try that is still on its way when its sender has been fenced writes nothing (I7).
TEST(LockService, LateTakingOfAFencedNodeIsNotApplied) {
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      Node b(server, "b");
      {
        Node a(server, "a");
        sim::SimKvOptions late;
        late.late = 10'000;
        a.kv.set_options(late);
        rt::Group ops(runtime);
        ops.spawn([&] { (void)a.acquire(kF, kNamesX); });
        rt::sleep_for(3ms);
        ops.kill();
      }
      rt::sleep_for(20s);
      expect_exclusion(server);
    });
  }
}

TEST(LockService, LostReplyOfATakingIsFoundByReading) {
  run_sim(12, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a");
    a.put(counter_key(kF, true), "41");
    ASSERT_TRUE(a.stream->sync());
    // The beats count too: every transaction until the taking has been tried loses its reply.
    sim::SimKvOptions faults;
    faults.lose_reply = 10'000;
    a.kv.set_options(faults);
    rt::Group ops(runtime);
    ops.spawn([&] { ASSERT_TRUE(a.acquire(kF, kNamesX)); });
    rt::sleep_for(5ms);
    EXPECT_TRUE(stands(server, kKeys.lock(kF, "a", Epoch{1})));
    EXPECT_TRUE(a.locks->usable(kF).none());  // not granted while unknown
    a.kv.set_options({});
    ops.wait();
    EXPECT_EQ(a.client.families[kF].counter[true], "41");
    EXPECT_EQ(a.client.grants, 1);
  });
}

TEST(LockService, BudgetIsKeptByReleasingTheIdlest) {
  run_sim(13, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    LockService::Options options;
    options.held_budget = 64;
    Node a(server, "a", options);
    for (std::uint64_t f = 100; f < 400; ++f) {
      ASSERT_TRUE(a.acquire(Family{f}, kNamesS));
      rt::sleep_for(1ms);
    }
    rt::sleep_for(1s);
    EXPECT_LE(a.locks->held_families(), 64u);
    EXPECT_GE(a.locks->held_families(), 32u);
    EXPECT_EQ(a.locks->usable(Family{399}), kNamesS);
    EXPECT_TRUE(a.locks->usable(Family{100}).none());
    EXPECT_EQ(keys_under(server, kKeys.all("lock")), a.locks->held_families());
    a.locks->release_all();
    EXPECT_EQ(a.locks->held_families(), 0u);
    EXPECT_EQ(keys_under(server, kKeys.all("lock")), 0u);
    a.locks->stop();
    EXPECT_EQ(a.acquire(kF, kNamesS).error(), Reason::kShutdown);
    a.stream->stop();
    ASSERT_TRUE(a.membership.leave());
  });
}

TEST(LockService, FencedNodeGetsNothing) {
  run_sim(14, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    ASSERT_TRUE(a.acquire(kF, kBothX));
    a.kv.set_partitioned(true);
    rt::Group ops(runtime);
    Result<void> waiting = Reason::kUnknown;
    ops.spawn([&] { waiting = a.acquire(Family{8}, kBothX); });
    ASSERT_TRUE(b.acquire(kF, kBothX));
    a.kv.set_partitioned(false);
    ops.wait();
    ASSERT_FALSE(waiting);
    EXPECT_EQ(waiting.error(), Reason::kFenced);
    EXPECT_TRUE(a.locks->usable(kF).none());
    expect_exclusion(server);
  });
}

}  // namespace
}  // namespace etcfs::cluster
