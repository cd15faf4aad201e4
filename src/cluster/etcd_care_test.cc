// EtcdCare on the simulated etcd, whose database has the size of all versions that it keeps.
#include "cluster/etcd_care.h"

#include <gtest/gtest.h>

#include <memory>

#include "base/log.h"
#include "meta/budget/paced_kv.h"
#include "meta/schema/volume_keys.h"
#include "rt/rt.h"
#include "sim/fakes/sim_kv.h"

namespace etcfs::cluster {
namespace {

const meta::Keys kKeys("t");

struct Node {
  Node(rt::Runtime& runtime, sim::SimKvServer& server, const NodeName& name,
       EtcdCareOptions options)
      : group(runtime, name), kv(server, group), membership(kv, kKeys, name, {}, {}) {
    const auto joined = membership.join(rt::now() + 10s);
    EXPECT_TRUE(joined);
    guard = std::make_unique<meta::Guard>(kKeys, name, joined->epoch);
    membership.start();
    care = std::make_unique<EtcdCare>(kv, budget, kKeys, guard.get(), &membership, options);
    care->start();
  }
  ~Node() { group.kill(); }
  void put(const std::string& key, std::size_t bytes) {
    meta::Txn txn;
    txn.success.emplace_back(meta::PutOp{key, std::string(bytes, 'x'), 0});
    EXPECT_TRUE(kv.txn(txn, rt::now() + 5s).done());
  }
  void erase(const std::string& prefix) {
    meta::Txn txn;
    txn.success.emplace_back(meta::DeleteOp{prefix, meta::prefix_end(prefix)});
    EXPECT_TRUE(paced.txn(txn, rt::now() + 5s).done());
  }
  void wait_for_room(meta::Work work) {
    while (!budget.admits(work)) budget.wait_for_change(rt::now());
  }
  rt::Group group;
  sim::SimKv kv;
  meta::Budget budget;
  meta::PacedKv paced{kv, budget};
  Membership membership;
  std::unique_ptr<meta::Guard> guard;
  std::unique_ptr<EtcdCare> care;
};

struct Bed {
  Bed() : runtime({.simulated = true, .seed = 7}), server(runtime) {}
  void run(const std::function<void()>& body) {
    rt::Group group(runtime, "test");
    bool ended = false;
    runtime.spawn(group, [&] {
      body();
      ended = true;
      runtime.stop();
    });
    runtime.run();
    ASSERT_TRUE(ended);
  }
  rt::Runtime runtime;
  sim::SimKvServer server;
};

constexpr EtcdCareOptions kSmall{.quota_bytes = 16 * kMiB, .poll = 1s, .compact_every = 300s};

TEST(EtcdCare, KnownBadServers) {
  for (const char* bad : {"3.4.23", "3.4.41", "3.5.0", "3.5.27", "3.6.8", "3.3.27", "3.5.9+git"})
    EXPECT_TRUE(known_bad_server(bad)) << bad;
  for (const char* good : {"3.4.42", "3.5.28", "3.6.9", "3.7.0", "4.0.0", "", "unknown"})
    EXPECT_FALSE(known_bad_server(good)) << good;
}

TEST(EtcdCare, HistoryIsCompactedAndSomeOfItStays) {
  Bed bed;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", kSmall), b(bed.runtime, bed.server, "b", kSmall);
    for (int i = 0; i < 900; ++i) {
      a.put("k", 100);
      rt::sleep_for(1s);
    }
    // Seen last a poll ago, at least five and at most some ten minutes of two puts and beats a
    // second.
    EXPECT_GT(bed.server.compacted().v, 0);
    EXPECT_GT(bed.server.revision().v - bed.server.compacted().v, 300);
    EXPECT_LT(bed.server.revision().v - bed.server.compacted().v, 600 * 6);
  });
}

TEST(EtcdCare, TheRevisionOfASnapshotStaysUntilItsIntentIsGone) {
  Bed bed;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", kSmall);
    const std::string intent = meta::VolumeKeys(kKeys).intent();
    a.put(intent, 1);
    const Revision at = bed.server.range({.key = intent}, {})->kvs.at(0).mod_revision;
    rt::sleep_for(1000s);
    EXPECT_TRUE(bed.server.range({.key = intent}, at));
    EXPECT_FALSE(bed.server.range({.key = intent}, Revision{at.v - 1}));
    a.erase(intent);
    rt::sleep_for(400s);
    EXPECT_FALSE(bed.server.range({.key = intent}, at));
  });
}

// Between 72 and 80 %, a node that has found etcd full compacts all the time.
TEST(EtcdCare, TheRevisionOfASnapshotStaysBelowTheCeiling) {
  Bed bed;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", kSmall);
    for (int i = 0; i < 84; ++i) a.put((i < 75 ? "live/" : "dead/") + std::to_string(i), 160 * kKiB);
    rt::sleep_for(30s);
    a.erase("dead/");
    rt::sleep_for(30s);
    ASSERT_TRUE(a.budget.size().full());
    ASSERT_LT(a.budget.size().used_bytes(), a.budget.size().part(meta::kFullFill));
    const std::string intent = meta::VolumeKeys(kKeys).intent();
    a.put(intent, 1);
    const Revision at = bed.server.range({.key = intent}, {})->kvs.at(0).mod_revision;
    rt::sleep_for(400s);
    EXPECT_EQ(bed.server.compacted(), at);
  });
}

TEST(EtcdCare, ExternalCompactionKeepsAllHistory) {
  Bed bed;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a",
           {.quota_bytes = kMiB, .compact_every = 5s, .external_compaction = true});
    for (int i = 0; i < 10; ++i) a.put("k", 100 * kKiB);
    rt::sleep_for(20s);
    EXPECT_EQ(bed.server.compacted().v, 0);
    EXPECT_TRUE(a.care->full());
  });
}

TEST(EtcdCare, AUserWhoMayNotCompactIsWarnedOnceAtTheStart) {
  Bed bed;
  static int warnings;
  warnings = 0;
  log::set_sink([](log::Level, const std::string& line) {
    warnings += line.find("does not let this user compact") != std::string::npos;
  });
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", {.compact_every = 5s});
    a.kv.set_options({.may_compact = false});
    rt::sleep_for(1s);
    EXPECT_EQ(warnings, 1);
    rt::sleep_for(20s);
    EXPECT_EQ(warnings, 1);
  });
  log::set_sink(nullptr);
}

TEST(EtcdCare, TheReportedQuotaCountsUnlessOneWasGiven) {
  for (const bool reported : {true, false}) {
    Bed bed;
    bed.run([&] {
      Node a(bed.runtime, bed.server, "a",
             {.quota_bytes = 10 * kMiB, .use_reported_quota = reported});
      a.kv.set_options({.reported_quota = 10 * kGiB});
      rt::sleep_for(2s);
      EXPECT_EQ(a.care->used_bytes() + a.care->available_bytes(), 8 * (reported ? kGiB : kMiB));
    });
  }
}

TEST(EtcdCare, HistoryIsCompactedWhereTheUserMayNotSeeEtcdsState) {
  Bed bed;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", kSmall);
    a.kv.set_options({.may_see_status = false});
    for (int i = 0; i < 900; ++i) {
      a.put("k", 100);
      rt::sleep_for(1s);
    }
    EXPECT_GT(bed.server.compacted().v, 0);
    EXPECT_FALSE(a.care->full());
  });
}

TEST(EtcdCare, MuchHistoryGoesBeforeItFillsTheDatabase) {
  Bed bed;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", kSmall), b(bed.runtime, bed.server, "b", kSmall);
    for (int i = 0; i < 300; ++i) {  // 100 MB in a minute, one version of which counts
      b.put("k", 350'000);
      ASSERT_FALSE(a.care->full() || b.care->full());
      b.wait_for_room(meta::Work::kCreation);
      rt::sleep_for(200ms);
    }
    EXPECT_LT(bed.server.status().db_bytes, static_cast<std::int64_t>(kSmall.quota_bytes));
  });
}

TEST(EtcdCare, FullAtTheCeilingUntilSomethingIsDeleted) {
  Bed bed;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", kSmall), b(bed.runtime, bed.server, "b", kSmall);
    for (int i = 0; i < 140; ++i) a.put("k" + std::to_string(i), 100'000);
    rt::sleep_for(15s);  // compaction does not help
    EXPECT_TRUE(a.care->full());
    rt::sleep_for(2s);
    EXPECT_TRUE(b.care->full());
    a.erase("k1");  // 51 of 140: their versions go with the next compaction
    rt::sleep_for(20s);
    EXPECT_FALSE(a.care->full());
    EXPECT_FALSE(b.care->full());
  });
}

// Deletes keys of 900 bytes on node b, which is not the one that usually compacts. Returns the
// largest size of the database, in percent of the quota.
std::int64_t peak_while_deleting(unsigned percent) {
  constexpr EtcdCareOptions kTiny{.quota_bytes = kMiB};
  Bed bed;
  std::int64_t peak = 0;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", kTiny), b(bed.runtime, bed.server, "b", kTiny);
    const auto key = [](unsigned n) { return std::to_string(10'000 + n) + std::string(895, 'k'); };
    const auto size = [&] { return bed.server.status().db_bytes * 100 / std::int64_t{kMiB}; };
    unsigned keys = 0;
    while (keys % 5 != 0 || size() < percent) a.put(key(keys++), 0);
    rt::sleep_for(5s);
    for (const unsigned kept = keys / 2; keys > kept;) {
      b.wait_for_room(meta::Work::kDeletion);
      b.erase(key(--keys));
      EXPECT_TRUE(percent >= 80 || !a.care->full());
      if (keys % 5 == 0) peak = std::max(peak, size());
    }
  });
  return peak;
}

TEST(EtcdCare, DeletionsDoNotMakeTheDatabaseFull) {
  EXPECT_LT(peak_while_deleting(70), 84);
}

TEST(EtcdCare, AUserWhoDeletesInAFullDatabaseStaysBelowTheQuota) {
  EXPECT_LT(peak_while_deleting(90), 98);
}

TEST(EtcdCare, AnotherNodeCompactsIfTheFirstOneSeesNoNeed) {
  Bed bed;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", {}), b(bed.runtime, bed.server, "b", kSmall);
    for (int i = 0; i < 140; ++i) b.put("k", 100'000);
    rt::sleep_for(30s);
    EXPECT_LT(b.care->used_bytes(), kMiB);
  });
}

TEST(EtcdCare, BallastIsLaidOnceTheDatabaseIsLarge) {
  Bed bed;
  bed.run([&] {
    Node a(bed.runtime, bed.server, "a", kSmall);
    const auto ballast = [&] {
      std::size_t bytes = 0;
      for (const auto& kv : bed.server.dump())
        if (kv.key.starts_with(kKeys.all("ballast"))) bytes += kv.value.size();
      return bytes;
    };
    rt::sleep_for(5s);
    EXPECT_EQ(ballast(), 0u);
    for (int i = 0; i < 50; ++i) a.put("k" + std::to_string(i), 100'000);
    rt::sleep_for(5s);
    EXPECT_EQ(ballast(), kSmall.quota_bytes / 128);
  });
}

}  // namespace
}  // namespace etcfs::cluster
