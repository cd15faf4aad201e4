#include "cluster/fence_service.h"

#include <gtest/gtest.h>

#include <optional>

#include "sim/fakes/sim_fence_agent.h"
#include "tests/fixtures/lock_test_bed.h"

namespace etcfs::cluster {
namespace {

using test::kKeys;
using test::run_sim;
using test::stands;

// A process of a node with its fencing. Destroying it is a crash.
struct Process {
  Process(sim::SimKvServer& server, const NodeName& node, const std::string& host,
          bool has_agent = true)
      : group(server.runtime(), node),
        kv(server, group),
        agent([this](const FenceTarget& target) { cut.push_back(target); }),
        membership(kv, kKeys, node, {"boot-" + host, "machine-" + host, 1, 2, false},
                   options(host, has_agent)),
        name(node),
        agent_used(has_agent ? &agent : nullptr) {}
  ~Process() { group.kill(); }
  static MembershipOptions options(const std::string& host, bool has_agent) {
    MembershipOptions o;
    o.host = host;
    if (has_agent) o.fence_agent = "simulated";
    return o;
  }
  Result<void> join(Nanos patience = 60s) {
    ETCFS_TRY(joined, membership.join(rt::now() + patience));
    guard.emplace(kKeys, name, joined.epoch);
    membership.start();
    fencing.emplace(kv, kKeys, *guard, membership, agent_used, FenceOptions{});
    fencing->start();
    return {};
  }

  rt::Group group;
  sim::SimKv kv;
  sim::SimFenceAgent agent;
  std::vector<FenceTarget> cut;
  Membership membership;
  const NodeName name;
  FenceAgent* const agent_used;
  Membership::Joined joined;
  std::optional<meta::Guard> guard;
  std::optional<FenceService> fencing;
};

void own_arenas(sim::SimKvServer& server, const NodeName& node, Epoch epoch, std::uint32_t first,
                std::uint32_t count) {
  for (std::uint32_t n = first; n < first + count; ++n) {
    meta::Txn txn;
    meta::Arena arena;
    arena.owner = node;
    arena.owner_epoch = epoch;
    txn.success.emplace_back(meta::PutOp{kKeys.arena(ArenaNo{n}), meta::encode(arena), 0});
    ASSERT_TRUE(server.txn(txn).done());
  }
}
std::size_t arenas_of(sim::SimKvServer& server, const NodeName& node) {
  std::size_t count = 0;
  const std::string prefix = kKeys.all("arena");
  const auto found = server.range({prefix, meta::prefix_end(prefix)}, {});
  for (const auto& kv : found->kvs) count += meta::decode_arena(kv.value)->owner == node;
  return count;
}
bool intent_on(sim::SimKvServer& server, const NodeName& node) {
  return stands(server, kKeys.fence(node));
}
// Blocks until it is true; false: it has not become so.
bool becomes(Nanos within, const std::function<bool()>& what) {
  for (const Time end = rt::now() + within; !what(); rt::sleep_for(10ms))
    if (rt::now() >= end) return false;
  return true;
}

TEST(FenceService, SpaceOfADeadNodeIsFreeAfterTheProofAndNotBefore) {
  run_sim(1, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Process b(server, "b", "hb");
    ASSERT_TRUE(b.join());
    {
      Process a(server, "a", "ha");
      ASSERT_TRUE(a.join());
      own_arenas(server, "a", Epoch{1}, 0, 150);
      own_arenas(server, "b", Epoch{1}, 200, 2);
    }
    b.agent.hang_next(1);
    ASSERT_TRUE(becomes(5s, [&] { return intent_on(server, "a"); }));
    EXPECT_FALSE(b.membership.is_current("a", Epoch{1}));  // raised in the same moment
    EXPECT_EQ(b.membership.writes_over_at("a", Epoch{1}, 1s) > rt::now(), true);
    rt::sleep_for(50s);  // the agent hangs
    EXPECT_EQ(arenas_of(server, "a"), 150u);
    EXPECT_TRUE(b.cut.empty());
    Process back(server, "a", "elsewhere");
    EXPECT_EQ(back.join(5s).error(), Reason::kWouldBlock);  // it might be hit
    ASSERT_TRUE(becomes(30s, [&] { return arenas_of(server, "a") == 0; }));
    ASSERT_EQ(b.cut.size(), 1u);
    EXPECT_EQ(b.cut[0].node, "a");
    EXPECT_EQ(b.cut[0].epoch, Epoch{1});
    EXPECT_EQ(b.cut[0].host, "ha");
    EXPECT_EQ(b.cut[0].machine_id, "machine-ha");
    EXPECT_FALSE(intent_on(server, "a"));
    EXPECT_EQ(b.membership.writes_over_at("a", Epoch{1}, 1000s), Time{});
    EXPECT_EQ(arenas_of(server, "b"), 2u);
    ASSERT_TRUE(back.join());
    EXPECT_EQ(back.joined.epoch, Epoch{3});
    EXPECT_EQ(back.joined.proven_dead, std::vector<Epoch>{Epoch{1}});
    rt::sleep_for(100s);
    EXPECT_EQ(b.agent.calls().size(), 2u);  // nobody fences the one that came back
  });
}

TEST(FenceService, FailedTriesAreRepeatedWithGrowingPauses) {
  run_sim(2, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Process b(server, "b", "hb");
    ASSERT_TRUE(b.join());
    {
      Process a(server, "a", "ha");
      ASSERT_TRUE(a.join());
    }
    b.agent.fail_next(2);
    ASSERT_TRUE(becomes(5s, [&] { return b.agent.calls().size() == 1; }));
    const Time first = rt::now();
    ASSERT_TRUE(becomes(60s, [&] { return b.agent.calls().size() == 2; }));
    const Time second = rt::now();
    ASSERT_TRUE(becomes(60s, [&] { return b.agent.calls().size() == 3; }));
    EXPECT_GE(second - first, 1s);
    EXPECT_GE(rt::now() - second, 2s);
    ASSERT_TRUE(becomes(5s, [&] { return !intent_on(server, "a"); }));
    EXPECT_EQ(b.cut.size(), 1u);
  });
}

TEST(FenceService, OneOfTwoSurvivorsWorks) {
  for (std::uint64_t seed = 1; seed <= 30; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      Process b(server, "b", "hb"), c(server, "c", "hc");
      ASSERT_TRUE(b.join());
      ASSERT_TRUE(c.join());
      {
        Process a(server, "a", "ha");
        ASSERT_TRUE(a.join());
      }
      ASSERT_TRUE(becomes(10s, [&] { return b.cut.size() + c.cut.size() > 0; }));
      rt::sleep_for(5s);
      EXPECT_EQ(b.agent.calls().size() + c.agent.calls().size(), 1u);
      EXPECT_FALSE(intent_on(server, "a"));
    });
  }
}

// The first worker dies with its agent at work, at any moment; the other goes on from what stands
// in etcd.
TEST(FenceService, DeathOfTheFencerWhileFencing) {
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      auto b = std::make_unique<Process>(server, "b", "hb");
      ASSERT_TRUE(b->join());
      {
        Process a(server, "a", "ha");
        ASSERT_TRUE(a.join());
      }
      own_arenas(server, "a", Epoch{1}, 0, 70);
      ASSERT_TRUE(becomes(5s, [&] { return intent_on(server, "a"); }));
      Process c(server, "c", "hc");
      rt::sleep_for(Nanos(runtime.random_below(400'000'000)));
      b.reset();
      ASSERT_TRUE(c.join());
      ASSERT_TRUE(becomes(20s, [&] { return !intent_on(server, "a"); }));
      ASSERT_TRUE(becomes(10s, [&] { return arenas_of(server, "a") == 0; }));
      ASSERT_TRUE(becomes(
          20s, [&] { return c.membership.writes_over_at("b", Epoch{1}, 1000s) == Time{}; }));
    });
  }
}

TEST(FenceService, LostAndLateMessages) {
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(seed);
    run_sim(seed, [](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      sim::SimKvOptions faults;
      faults.lose_request = faults.lose_reply = faults.late = 800;
      Process b(server, "b", "hb"), c(server, "c", "hc");
      ASSERT_TRUE(b.join());
      ASSERT_TRUE(c.join());
      b.kv.set_options(faults);
      c.kv.set_options(faults);
      Epoch had;
      {
        Process a(server, "a", "ha");
        ASSERT_TRUE(a.join());
        had = a.joined.epoch;
      }
      own_arenas(server, "a", had, 0, 100);
      b.agent.fail_next(1);
      ASSERT_TRUE(becomes(120s, [&] { return arenas_of(server, "a") == 0; }));
      EXPECT_FALSE(b.cut.empty() && c.cut.empty());
      EXPECT_FALSE(intent_on(server, "a"));
      Process back(server, "a", "elsewhere");
      ASSERT_TRUE(back.join());
      own_arenas(server, "a", back.joined.epoch, 0, 3);
      rt::sleep_for(60s);  // all that was late has arrived
      EXPECT_EQ(arenas_of(server, "a"), 3u);
      EXPECT_TRUE(back.membership.is_current("a", back.joined.epoch));
      EXPECT_FALSE(intent_on(server, "a"));
    });
  }
}

TEST(FenceService, WhoHasAnAgentWorksForThoseWhoHaveNone) {
  run_sim(3, [](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    Process b(server, "b", "hb", false);
    ASSERT_TRUE(b.join());
    {
      Process a(server, "a", "ha", false);
      ASSERT_TRUE(a.join());
    }
    own_arenas(server, "a", Epoch{1}, 0, 5);
    rt::sleep_for(10s);
    EXPECT_FALSE(b.membership.is_current("a", Epoch{1}));
    EXPECT_FALSE(intent_on(server, "a"));  // nobody would end it
    EXPECT_EQ(arenas_of(server, "a"), 5u);
    Process c(server, "c", "hc");
    ASSERT_TRUE(c.join());
    ASSERT_TRUE(becomes(5s, [&] { return arenas_of(server, "a") == 0; }));
    EXPECT_EQ(c.cut.size(), 1u);
  });
}

}  // namespace
}  // namespace etcfs::cluster
