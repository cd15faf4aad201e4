#include "meta/recovering_watch.h"

#include <gtest/gtest.h>

#include "sim/fakes/sim_kv.h"

namespace etcfs::meta {
namespace {

// A watch on the keys that begin with "k". `events` lists its callbacks and reads in order.
struct Watched {
  explicit Watched(rt::Runtime& runtime) : etcd(runtime), group(runtime), kv(etcd, group) {}

  Revision put(const std::string& key) {
    const Revision at = etcd.txn({.success = {PutOp{key, "v"}}}).reply.revision;
    rt::sleep_for(1s);
    return at;
  }
  Result<void> ensure(Result<void> read_result = {}) {
    return watch.ensure(rt::now() + 1s, [&] {
      events += "read ";
      return read_result;
    });
  }
  void lose_event() {
    kv.set_partitioned(true);
    put("k-lost");
    EXPECT_TRUE(etcd.compact(put("other")));
    kv.set_partitioned(false);
    rt::sleep_for(1s);
  }

  sim::SimKvServer etcd;
  rt::Group group;
  sim::SimKv kv;
  std::string events;
  RecoveringWatch watch{kv, "k", prefix_end("k"),
                        [this](const WatchBatch& batch) {
                          for (const WatchEvent& event : batch.events) events += event.kv.key + " ";
                        },
                        [this] { events += "stale "; }};
};

void with_watch(void (*test)(Watched&)) {
  rt::Runtime runtime({.simulated = true});
  Watched watched(runtime);
  bool ended = false;
  watched.group.spawn([&] {
    test(watched);
    ended = true;
    runtime.stop();
  });
  runtime.run();
  watched.group.kill();
  EXPECT_TRUE(ended);
}

TEST(RecoveringWatch, ReadsOnceAndMissesNoChangeDuringTheRead) {
  with_watch([](Watched& w) {
    w.put("k1");
    EXPECT_TRUE(w.watch.stale());
    EXPECT_TRUE(w.watch.ensure(rt::now() + 1s, [&] { return w.put("k2"), Result<void>(); }));
    w.put("other");
    EXPECT_TRUE(w.ensure());
    w.put("k3");
    EXPECT_EQ(w.events, "k2 k3 ");
  });
}

TEST(RecoveringWatch, APartitionWithoutCompactionNeedsNoRead) {
  with_watch([](Watched& w) {
    ASSERT_TRUE(w.ensure());
    w.kv.set_partitioned(true);
    w.put("k1");
    w.kv.set_partitioned(false);
    w.put("k2");
    EXPECT_TRUE(w.ensure());
    EXPECT_EQ(w.events, "read k1 k2 ");
  });
}

TEST(RecoveringWatch, StaysStaleAfterALossUntilStartAndReadSucceed) {
  with_watch([](Watched& w) {
    ASSERT_TRUE(w.ensure());
    w.lose_event();
    w.kv.set_partitioned(true);
    EXPECT_EQ(w.ensure().error(), Reason::kTimeout);
    w.kv.set_partitioned(false);
    EXPECT_EQ(w.ensure(Reason::kUnavailable).error(), Reason::kUnavailable);
    EXPECT_TRUE(w.watch.stale());
    EXPECT_TRUE(w.ensure());
    EXPECT_FALSE(w.watch.stale());
    w.put("k1");
    EXPECT_EQ(w.events, "read stale read read k1 ");
  });
}

TEST(RecoveringWatch, ALossDuringTheReadLeavesItStale) {
  with_watch([](Watched& w) {
    EXPECT_TRUE(w.watch.ensure(rt::now() + 1s, [&] { return w.lose_event(), Result<void>(); }));
    EXPECT_TRUE(w.watch.stale());
  });
}

TEST(RecoveringWatch, ResumesExactlyAfterARevisionUnlessThatIsCompacted) {
  with_watch([](Watched& w) {
    const Revision first = w.put("k1");
    w.put("k2");
    ASSERT_TRUE(w.watch.resume_after(first, rt::now() + 1s));
    ASSERT_TRUE(w.etcd.compact(w.put("k3")));
    ASSERT_TRUE(w.watch.resume_after(first, rt::now() + 1s));
    w.put("k4");
    EXPECT_EQ(w.events, "k2 k3 stale ");
    EXPECT_TRUE(w.watch.stale());
  });
}

TEST(RecoveringWatch, WaitsForEtcdUntilItsOwnerGivesUp) {
  with_watch([](Watched& w) {
    w.etcd.set_available(false);
    int tries = 0;
    const auto go_on = [&]() -> Result<void> {
      if (++tries == 3) return Reason::kShutdown;
      if (tries == 5) w.etcd.set_available(true);
      return {};
    };
    EXPECT_EQ(w.watch.ensure_patiently(go_on).error(), Reason::kShutdown);
    EXPECT_TRUE(w.watch.ensure_patiently(go_on));
    EXPECT_EQ(tries, 5);
    w.put("k1");
    w.watch.stop();
    w.put("k2");
    EXPECT_EQ(w.events, "k1 ");
    EXPECT_TRUE(w.watch.stale());
  });
}

}  // namespace
}  // namespace etcfs::meta
