// The channel between complete nodes: its time limits, and that an ended epoch has no effect (I7).
#include "daemon/node.h"
#include "meta/schema/features.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

using peer::Delivery;
constexpr peer::Service kTestService{200};

peer::PeerId peer_of(Mount& node) { return {node.host().name(), node.node().epoch()}; }

Delivery call_peer(Mount& from, const peer::PeerId& to, std::string payload = {},
                   Nanos patience = 10s) {
  Delivery delivery = Delivery::kUnknown;
  from.call("call", [&] {
    const Time deadline = rt::now() + patience;
    delivery = from.node().channel().call(to, kTestService, payload, deadline).delivery;
    return Result<void>();
  });
  return delivery;
}

// Applies requests as a service must, and fails the scenario if the sender's epoch has ended.
struct Applier {
  Applier(Cluster& cluster, Mount& node) : id(peer_of(node)) {
    node.node().channel().serve(kTestService, [this, &cluster](const peer::Request& request) {
      if (delay > 0s) rt::sleep_for(Nanos(random_below(delay.count())));
      if (rt::now() >= request.valid_until) return std::string();
      const auto epoch = cluster.etcd().range({cluster.keys().epoch(request.sender.node)}, {});
      if (epoch->kvs.at(0).value != meta::encode_epoch(request.sender.epoch))
        cluster.fail("applied a request of an ended epoch");
      applied[request.payload]++;
      valid_until = request.valid_until;
      return request.payload;
    });
    node.node().channel().on_lost(kTestService, [this](const peer::PeerId&) { losses++; });
  }

  const peer::PeerId id;
  Nanos delay{};
  std::map<std::string, int> applied;
  Time valid_until{};
  int losses = 0;
};

void with_peers(const std::function<void(Cluster&, Mount&, Mount&, Applier&)>& script,
                const ClusterOptions& options = {}) {
  std::optional<Applier> applier;  // outlives the nodes
  scenario(options, [&](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    applier.emplace(cluster, b);
    ASSERT_EQ(call_peer(a, applier->id, "first"), Delivery::kReplied);
    script(cluster, a, b, *applier);
  });
}

Time end_of_epoch(Cluster& cluster, const peer::PeerId& id) {
  const meta::RangeOp key{cluster.keys().epoch(id.node)};
  while (cluster.etcd().range(key, {})->kvs.at(0).value == meta::encode_epoch(id.epoch))
    rt::sleep_for(1ms);
  return rt::now();
}

TEST(Channel, ACallIsTwoFramesAndAnIdleConnectionHasNone) {
  with_peers([](Cluster& cluster, Mount& a, Mount&, Applier& b) {
    const SimNetwork& network = cluster.network();
    std::size_t frames = network.frames();
    for (int i = 0; i < 100; i++) EXPECT_EQ(call_peer(a, b.id), Delivery::kReplied);
    EXPECT_EQ(network.frames() - frames, 200U);
    rt::sleep_for(6s);
    frames = network.frames();
    rt::sleep_for(60s);
    EXPECT_EQ(network.frames(), frames);
    EXPECT_EQ(call_peer(a, b.id, "after a pause"), Delivery::kReplied);
    EXPECT_GT(b.valid_until - rt::now(), 890ms);
    EXPECT_EQ(b.losses, 0);
  });
}

TEST(Channel, ABlockedLinkDelaysAtMostTwoCalls) {
  for (const bool replies : {false, true})
    with_peers([&](Cluster& cluster, Mount& a, Mount&, Applier& b) {
      cluster.network().set_blocked(replies ? "b" : "a", replies ? "a" : "b", true);
      Time begin = rt::now();
      EXPECT_EQ(call_peer(a, b.id, "held"), Delivery::kUnknown);
      EXPECT_LT(rt::now() - begin, 1500ms);
      for (int i = 0; i < 100; i++, rt::sleep_for(200ms)) {
        begin = rt::now();
        EXPECT_EQ(call_peer(a, b.id, "refused"), Delivery::kNotSent);
        // If only the peer has noticed the silence, the first one waits for a new connection.
        EXPECT_LE(rt::now() - begin, i == 0 && !replies ? 1001ms : 1ms);
      }
      cluster.network().heal();
      for (begin = rt::now(); call_peer(a, b.id) != Delivery::kReplied;) rt::sleep_for(100ms);
      EXPECT_LT(rt::now() - begin, 6500ms);
      EXPECT_EQ(b.applied["held"], replies ? 1 : 0);
      EXPECT_EQ(b.applied["refused"], 0);
      EXPECT_EQ(b.losses, 1);
    });
}

TEST(Channel, ALateRequestIsRefused) {
  with_peers([](Cluster& cluster, Mount& a, Mount& node, Applier& b) {
    cluster.network().set_blocked("a", "b", true);
    node.spawn([&cluster] {
      rt::sleep_for(950ms);
      cluster.network().heal();
    });
    EXPECT_EQ(call_peer(a, b.id, "late"), Delivery::kNotSent);
    EXPECT_EQ(b.applied["late"], 0);
    EXPECT_EQ(b.losses, 0);
  });
}

TEST(Channel, APausedCallerDoesNotBlameItsPeer) {
  with_peers([](Cluster&, Mount& a, Mount& node, Applier& b) {
    rt::sleep_for(300ms);
    a.freeze(1800ms);
    node.freeze(1800ms);
    rt::sleep_for(2500ms);
    EXPECT_EQ(call_peer(a, b.id), Delivery::kReplied);
    EXPECT_EQ(b.losses, 0);
  });
}

TEST(Channel, ARequestEndsWithItsSendersLease) {
  with_peers([](Cluster& cluster, Mount& a, Mount&, Applier& b) {
    const peer::PeerId sender = peer_of(a);
    a.kv().set_partitioned(true);
    while (call_peer(a, b.id) == Delivery::kReplied) rt::sleep_for(20ms);
    EXPECT_LE(b.valid_until, a.node().proven_until());
    EXPECT_GT(b.valid_until, a.node().proven_until() - 50ms);
    end_of_epoch(cluster, sender);
    rt::sleep_for(10ms);
    EXPECT_EQ(b.losses, 1);
    a.crash();
  });
}

TEST(Channel, AnEpochOutlastsItsRequestsAfterACrashOrUnmount) {
  for (const bool crash : {false, true})
    with_peers([&](Cluster& cluster, Mount& a, Mount&, Applier& b) {
      const peer::PeerId sender = peer_of(a);
      cluster.network().set_blocked("b", "a", true);
      EXPECT_EQ(call_peer(a, b.id, "unknown", 1ms), Delivery::kUnknown);
      EXPECT_EQ(b.applied["unknown"], 1);
      rt::Future<Time> ended;
      rt::Group observer(rt::Runtime::current());
      observer.spawn([&] { ended.set(end_of_epoch(cluster, sender)); });
      if (crash)
        a.crash();
      else
        EXPECT_EQ(a.unmount(), 0);
      cluster.mount("a");
      observer.wait();
      const Nanos margin = ended.get() - b.valid_until;
      EXPECT_GE(margin, 0s);
      EXPECT_LT(margin, 500ms);
    });
}

TEST(Channel, StartsAtAnUpgrade) {
  std::optional<Applier> b;
  scenario({}, [&](Cluster& cluster) {
    const auto set_features = [&](std::uint64_t features) {
      const std::string key = cluster.keys().super();
      meta::Super super = *meta::decode_super(cluster.etcd().range({key}, {})->kvs.at(0).value);
      super.incompatible_features = features;
      ASSERT_TRUE(cluster.etcd().txn({.success = {meta::PutOp{key, meta::encode(super)}}}).done());
    };
    set_features(meta::kKnownFeatures & ~meta::kFeaturePeerChannel);
    Mount& a = cluster.mount("a");
    b.emplace(cluster, cluster.mount("b"));
    rt::sleep_for(2s);
    EXPECT_FALSE(a.node().channel().enabled());
    EXPECT_EQ(call_peer(a, b->id), Delivery::kNotSent);
    set_features(meta::kKnownFeatures);
    rt::sleep_for(600ms);
    EXPECT_EQ(call_peer(a, b->id), Delivery::kReplied);
  });
}

TEST(Channel, ALostOrOverwrittenRecordIsPublishedAgain) {
  with_peers([](Cluster& cluster, Mount& a, Mount&, Applier& b) {
    cluster.etcd().revoke_leases();
    rt::sleep_for(10ms);
    EXPECT_EQ(call_peer(a, b.id), Delivery::kReplied);
    rt::sleep_for(1s);
    EXPECT_EQ(cluster.etcd().range({cluster.keys().live("b")}, {})->kvs.size(), 1U);
  });
  // The etcd lease stays here, because the membership puts the record anyway when it gets a new
  // one.
  with_peers([](Cluster& cluster, Mount& a, Mount& node, Applier& b) {
    rt::sleep_for(1s);
    const meta::Live earlier{.epoch = b.id.epoch, .address = "b:0", .peer_key = "predecessor"};
    const meta::PutOp late{cluster.keys().live("b"), meta::encode(earlier)};
    ASSERT_TRUE(cluster.etcd().txn({.success = {late}}).done());
    node.kv().fail_txn(1, SimFault::kLoseRequest);
    rt::sleep_for(10ms);
    EXPECT_EQ(call_peer(a, b.id), Delivery::kNotSent);
    rt::sleep_for(5s);
    EXPECT_EQ(call_peer(a, b.id), Delivery::kReplied);
  });
}

TEST(Channel, OutcomesAreTrueUnderRandomFaults) {
  for (std::uint64_t seed = 1; seed <= 6; seed++)
    with_peers(
        [](Cluster& cluster, Mount& a, Mount& node, Applier& b) {
          for (Mount* host : {&a, &node})
            host->host().set_peer_faults({.lose = 100, .reset = 100, .repeat = 1000, .late = 200});
          std::map<std::string, Delivery> outcomes;
          for (int i = 0; i < 300; i++, rt::sleep_for(20ms)) {
            if (i % 50 == 0) a.kv().set_partitioned(i % 100 != 0);
            b.delay = i % 10 == 0 ? 5s : 0s;
            const std::string name = std::to_string(i);
            outcomes[name] = call_peer(a, b.id, name, 500ms);
          }
          a.kv().set_partitioned(false);
          rt::sleep_for(10s);
          std::set<Delivery> seen;
          for (const auto& [name, delivery] : outcomes) {
            EXPECT_LE(b.applied[name], delivery == Delivery::kNotSent ? 0 : 1) << name;
            seen.insert(delivery);
          }
          EXPECT_EQ(seen.size(), 3U);
          EXPECT_GT(cluster.network().faults().at("repeated frame"), 0U);
        },
        {.seed = seed, .rejoin = true, .operation_limit = 60s});
}

}  // namespace
}  // namespace etcfs::sim
