// In-place marks: one commit per tenure, and a wait exactly where a dead node's writes may still
// arrive.
#include <gtest/gtest.h>

#include "tests/fixtures/lock_test_bed.h"

namespace etcfs::cluster {
namespace {

using namespace test;
constexpr Family kF{7};
constexpr Nanos kGrace = 10s;

LockService::Options graced() {
  LockService::Options options;
  options.in_place_grace = kGrace;
  return options;
}
LockModes file(std::uint32_t index, LockMode mode = LockMode::kExclusive) {
  return {LockMode::kNone, FileModes::one(index, mode)};
}
Result<void> mark(Node& node, std::uint32_t index) {
  const Ino ino[] = {Ino{kF, index}};
  return node.locks->mark_in_place(ino);
}
std::string marks_of(sim::SimKvServer& server, const NodeName& node, Epoch epoch = Epoch{1}) {
  const auto found = server.range({kKeys.grant(kF, node, epoch, kMarksSerial), {}}, {});
  if (found->kvs.empty()) return "";
  std::string out;
  const auto record = meta::decode_lock(found->kvs[0].value);
  for (const FileRange& r : record->in_place)
    out += std::to_string(r.first) + "-" + std::to_string(r.last) + " ";
  return out;
}

TEST(LockMarks, OneCommitPerTenureAndGoneWithTheLock) {
  run_sim(1, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a"), b(server, "b");
    EXPECT_FALSE(mark(a, 5));  // not ours
    ASSERT_TRUE(a.acquire(kF, kBothX));
    ASSERT_TRUE(mark(a, 5));
    EXPECT_EQ(marks_of(server, "a"), "5-5 ");  // before the first byte is written
    const std::uint64_t before = a.stream->counters().transactions;
    for (int i = 0; i < 100; ++i) ASSERT_TRUE(mark(a, 5));
    EXPECT_EQ(a.stream->counters().transactions, before);
    EXPECT_EQ(a.locks->counters().marks, 1u);
    ASSERT_TRUE(mark(a, 9));
    ASSERT_TRUE(b.acquire(kF, file(5)));  // a gives it up
    ASSERT_TRUE(a.stream->sync());
    EXPECT_EQ(marks_of(server, "a").find("5-5"), std::string::npos);
    ASSERT_TRUE(a.acquire(kF, file(5)));
    ASSERT_TRUE(mark(a, 5));
    EXPECT_NE(marks_of(server, "a").find("5-5"), std::string::npos);
    rt::sleep_for(2s);  // no audit takes it for a stray
    EXPECT_NE(marks_of(server, "a").find("5-5"), std::string::npos);
    a.locks->release_all();
    EXPECT_EQ(keys_under(server, kKeys.lock(kF, "a", Epoch{1})), 0u);
    expect_exclusion(server);
  });
}

TEST(LockMarks, ManyFilesAreMarkedAsOne) {
  for (const std::uint32_t apart : {1, 2}) {  // adjacent ones are one range in the record
    run_sim(2, [&](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      Node a(server, "a");
      ASSERT_TRUE(a.acquire(kF, kBothX));
      for (std::uint32_t i = 1; i < 1000; ++i) ASSERT_TRUE(mark(a, apart * i));
      EXPECT_EQ(marks_of(server, "a"), "0-16777215 ");
      EXPECT_EQ(a.locks->counters().marks, 9u);
    });
  }
}

TEST(LockMarks, GraceIsWaitedForMarkedFilesOnly) {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      Node a(server, "a", graced());
      {
        Node b(server, "b", graced());
        ASSERT_TRUE(b.acquire(kF, kBothX));
        ASSERT_TRUE(mark(b, 5));
      }
      const Time died = rt::now();
      Time marked{}, names{}, other{};
      rt::Group ops(runtime);
      ops.spawn([&] {
        ASSERT_TRUE(a.acquire(kF, file(5, LockMode::kShared)));
        marked = rt::now();
      });
      ops.spawn([&] {
        ASSERT_TRUE(a.acquire(kF, kNamesX));
        names = rt::now();
      });
      ops.spawn([&] {
        ASSERT_TRUE(a.acquire(kF, file(6)));
        other = rt::now();
      });
      ops.wait();
      EXPECT_LT(names - died, 4s);
      EXPECT_LT(other - died, 4s);
      EXPECT_GT(marked - died, 2500ms + kGrace);
      EXPECT_LT(marked - died, 4500ms + kGrace);
      EXPECT_EQ(marks_of(server, "b"), "");  // somebody has waited
      expect_exclusion(server);
    });
  }
}

TEST(LockMarks, AProofEndsTheWait) {
  run_sim(3, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Node a(server, "a", graced());
    {
      Node b(server, "b", graced());
      ASSERT_TRUE(b.acquire(kF, kBothX));
      ASSERT_TRUE(mark(b, 5));
    }
    const Time died = rt::now();
    rt::Group ops(runtime);
    ops.spawn([&] {
      ASSERT_TRUE(a.acquire(kF, kBothX));
      EXPECT_GT(rt::now() - died, 5s);
      EXPECT_LT(rt::now() - died, 5500ms);
    });
    rt::sleep_for(5s);
    meta::Txn txn;  // as a fence that is done leaves it
    meta::Beat beat{Epoch{1}, "boot", "machine-b", 1, 2, Epoch{1}};
    beat.ended = true;
    txn.success.emplace_back(meta::PutOp{kKeys.beat("b"), meta::encode(beat), 0});
    ASSERT_TRUE(server.txn(txn).done());
    ops.wait();
    expect_exclusion(server);
  });
}

// Who starts only now cannot know since when it is dead: it waits, or the one that waited has
// removed the mark.
TEST(LockMarks, ANewcomerWaitsFromWhenItLearntOfIt) {
  run_sim(4, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    std::optional<Node> a(std::in_place, server, "a", graced());
    {
      Node b(server, "b", graced());
      ASSERT_TRUE(b.acquire(kF, kBothX));
      ASSERT_TRUE(mark(b, 5));
    }
    rt::sleep_for(5s);  // fenced
    a.reset();
    Node c(server, "c", graced());
    const Time begin = rt::now();
    ASSERT_TRUE(c.acquire(kF, file(5)));
    EXPECT_GT(rt::now() - begin, kGrace - 1s);
  });
}

// The mark and takings of other parts go different ways to etcd; none may undo the other.
TEST(LockMarks, TakingsAndLostMessagesLoseNoMark) {
  for (std::uint64_t seed = 1; seed <= 60; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      sim::SimKvOptions faults;
      faults.lose_request = faults.lose_reply = faults.late = 500;
      Node a(server, "a", graced(), faults), b(server, "b", graced(), faults);
      rt::Group ops(runtime);
      ops.spawn([&] {
        for (int i = 0; i < 20; ++i) {
          if (!a.acquire(kF, file(3))) return;
          if (!mark(a, 3)) continue;  // taken away in between
          const bool ours = a.locks->usable(kF).files.at(3) == LockMode::kExclusive;
          EXPECT_TRUE(!ours || !marks_of(server, "a", a.guard->epoch()).empty());
          rt::sleep_for(Nanos(runtime.random_below(100'000'000)));
        }
      });
      for (Node* n : {&a, &b})
        ops.spawn([&runtime, n] {
          for (int i = 0; i < 20; ++i) {
            if (!n->acquire(kF, runtime.random_below(2) == 0 ? kNamesX : file(3))) return;
            rt::sleep_for(Nanos(runtime.random_below(100'000'000)));
          }
        });
      ops.wait();
      expect_exclusion(server);
    });
  }
}

}  // namespace
}  // namespace etcfs::cluster
