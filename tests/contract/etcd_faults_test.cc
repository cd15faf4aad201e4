// Faults of an etcd deployment: mixed clusters, stale reads, lost quorum, load balancers, alarms.
#include <grpcpp/grpcpp.h>
#include <gtest/gtest.h>

#include <atomic>
#include <filesystem>

#include "base/log.h"
#include "cluster/etcd_care.h"
#include "etcd_rpc.grpc.pb.h"
#include "meta/budget/budget.h"
#include "tests/contract/kv_bed.h"
#include "tests/contract/tcp_proxy.h"

namespace etcfs::testing {
namespace {

namespace pb = etcdserverpb;
using meta::EtcdOptions;
using meta::RangeOp;

constexpr const char* kTxnCalls = "grpc_server_started_total{grpc_method=\"Txn\"";

bool eventually(const std::function<bool()>& condition) {
  for (const Time limit = soon(); rt::now() < limit; rt::sleep_for(20ms))
    if (condition()) return true;
  return false;
}

bool put_eventually(meta::Kv& kv, const std::string& value) {
  return eventually([&] { return kv.txn(put_txn("k", value), soon()).done(); });
}

std::shared_ptr<grpc::Channel> channel_to(const EtcdServer& etcd) {
  return grpc::CreateChannel(etcd.endpoint(), grpc::InsecureChannelCredentials());
}

// Forwards calls to a real etcd, and on request answers a read with the previous read's reply.
class StaleRelay final : public pb::KV::Service {
 public:
  explicit StaleRelay(const EtcdServer& etcd) : stub_(pb::KV::NewStub(channel_to(etcd))) {
    grpc::ServerBuilder builder;
    builder.AddListeningPort("127.0.0.1:0", grpc::InsecureServerCredentials(), &port_);
    server_ = builder.RegisterService(this).RegisterService(&watch_).BuildAndStart();
  }
  std::string endpoint() const { return "127.0.0.1:" + std::to_string(port_); }
  void replay(int reads) { replays_ = reads; }

  grpc::Status Range(grpc::ServerContext* /*context*/, const pb::RangeRequest* request,
                     pb::RangeResponse* reply) override {
    grpc::ClientContext context;
    grpc::Status status;
    if (replays_-- <= 0) status = stub_->Range(&context, *request, &last_range_);
    *reply = last_range_;
    return status;
  }
  grpc::Status Txn(grpc::ServerContext* /*context*/, const pb::TxnRequest* request,
                   pb::TxnResponse* reply) override {
    grpc::ClientContext context;
    if (!request->success(0).has_request_range()) return stub_->Txn(&context, *request, reply);
    grpc::Status status;
    if (replays_-- <= 0) status = stub_->Txn(&context, *request, &last_txn_);
    *reply = last_txn_;
    return status;
  }

 private:
  class HeaderlessWatch final : public pb::Watch::Service {
    grpc::Status Watch(
        grpc::ServerContext* /*context*/,
        grpc::ServerReaderWriter<pb::WatchResponse, pb::WatchRequest>* stream) override {
      for (pb::WatchRequest request; stream->Read(&request);) stream->Write(pb::WatchResponse());
      return grpc::Status::OK;
    }
  };

  std::unique_ptr<pb::KV::Stub> stub_;
  HeaderlessWatch watch_;
  pb::RangeResponse last_range_;
  pb::TxnResponse last_txn_;
  std::atomic<int> replays_ = 0;
  int port_ = 0;
  std::unique_ptr<grpc::Server> server_;
};

class TwoClusters : public ::testing::Test {
 public:
  void SetUp() override {
    other.launch();
    ASSERT_TRUE(ours.start() && other.wait_ready());
  }
  void TearDown() override { EXPECT_EQ(other.metric(kTxnCalls), 0); }

  EtcdServer ours, other;
  rt::Runtime runtime;
};

TEST_F(TwoClusters, AreRefusedAtTheStart) {
  run_in_fiber(runtime, [&] {
    for (const char* user : {"", "somebody"}) {
      std::string cause;
      Client client(runtime,
                    EtcdOptions{.endpoints = {ours.endpoint(), other.endpoint()},
                                .user = user,
                                .explain = [&](const std::string& text) { cause = text; }});
      const auto reply = client->range(RangeOp{"k", {}}, {}, soon());
      ASSERT_FALSE(reply);
      EXPECT_EQ(reply.error(), Reason::kInvalid);
      EXPECT_FALSE(client->txn(put_txn("k", "1"), soon()).done());
      EXPECT_NE(cause.find(other.endpoint() + " has cluster id"), std::string::npos) << cause;
    }
  });
}

TEST_F(TwoClusters, ASuccessorStaysWithTheMajority) {
  TcpProxy first(ours.client_port()), second(ours.client_port());
  run_in_fiber(runtime, [&] {
    Client client(
        runtime, EtcdOptions{.endpoints = {first.endpoint(), other.endpoint(), second.endpoint()}});
    ASSERT_TRUE(put_eventually(*client, "1"));
    first.cut();
    second.cut();
    for (int i = 0; i < 6; i++) EXPECT_FALSE(client->txn(put_txn("k", "2"), soon()).done());
    second.restore();
    EXPECT_EQ(get(*client, "k"), "1");
  });
}

TEST_F(TwoClusters, AnAddressThatChangesItsClusterIsNotUsed) {
  TcpProxy proxy(ours.client_port());
  run_in_fiber(runtime, [&] {
    Client client(runtime, EtcdOptions{.endpoints = {proxy.endpoint()}});
    ASSERT_TRUE(put_eventually(*client, "1"));
    const auto errors = log::error_count();
    proxy.cut();
    rt::sleep_for(200ms);
    proxy.retarget(other.client_port());
    proxy.restore();
    EXPECT_TRUE(eventually([&] {
      EXPECT_FALSE(client->txn(put_txn("k", "2"), soon()).done());
      return log::error_count() > errors;
    }));
    EXPECT_FALSE(client->range(RangeOp{"k", {}}, {}, rt::now() + 200ms));
    Recorder seen;
    EXPECT_FALSE(client->watch("k", {}, {}, seen.on_batch(), seen.on_lost(), rt::now() + 200ms));
    EXPECT_EQ(log::error_count(), errors + 1);
    proxy.retarget(ours.client_port());
    EXPECT_EQ(get(*client, "k"), "1");
  });
}

TEST(EtcdFaults, StaleReadsAreRepeated) {
  EtcdServer etcd;
  ASSERT_TRUE(etcd.start());
  StaleRelay relay(etcd);
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, EtcdOptions{.endpoints = {relay.endpoint()}, .attempt = 30s});
    const meta::Txn read = ops_txn({RangeOp{"k", {}}});
    EXPECT_EQ(get(*client, "k"), "<absent>");
    done(client->txn(read, soon()));
    const Revision written = put(*client, "k", "1");
    const int proposals = etcd.metric("etcd_server_proposals_committed_total");
    relay.replay(3);
    EXPECT_EQ(get(*client, "k"), "1");
    relay.replay(3);
    EXPECT_EQ(done(client->txn(read, soon())).revision, written);
    EXPECT_GE(etcd.metric("etcd_server_proposals_committed_total"), proposals + 6)
        << "each barrier must go through the Raft log";
  });
}

TEST(EtcdFaults, LostHistoryReachesTheCaller) {
  EtcdServer etcd;
  ASSERT_TRUE(etcd.start());
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, EtcdOptions{.endpoints = {etcd.endpoint()}});
    ASSERT_TRUE(put_eventually(*client, "1"));
    etcd.kill();
    std::filesystem::remove_all(etcd.directory() + "/data");
    ASSERT_TRUE(etcd.start());  // the same peer URL gives the same cluster id
    EXPECT_EQ(get(*client, "k"), "<absent>");
  });
}

// A call that the client abandons ends with kUnavailable, one that it sits out with kTimeout.
TEST(EtcdFaults, AMemberWithoutQuorumIsLeftThoughItAnswersLocalCalls) {
  EtcdCluster cluster(2);
  ASSERT_TRUE(cluster.start());
  EtcdServer& member = cluster.member(0);
  const TcpProxy alias(member.client_port());
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, EtcdOptions{.endpoints = {member.endpoint(), alias.endpoint()}});
    ASSERT_TRUE(put_eventually(*client, "1"));
    client.group().spawn([&] {
      meta::Txn serializable = ops_txn({RangeOp{"k", {}}});
      serializable.as_of = Revision{1};
      for (;; rt::sleep_for(20ms)) {
        (void)client->status(soon());
        (void)client->txn(serializable, soon());
      }
    });
    cluster.member(1).kill();
    EXPECT_EQ(client->txn(put_txn("k", "2"), soon()).reason, Reason::kUnavailable);

    ASSERT_TRUE(eventually([&] { return member.metric("etcd_server_has_leader") == 0; }));
    Client single(runtime, EtcdOptions{.endpoints = {member.endpoint()}});
    EXPECT_TRUE(single->status(soon()));
    EXPECT_EQ(single->txn(put_txn("k", "2"), soon()).reason, Reason::kUnavailable);
  });
}

// The first member is silent only towards this client, so the cluster keeps its leader.
TEST(EtcdFaults, ASilentMemberBehindALoadBalancerIsLeft) {
  EtcdCluster cluster(2);
  ASSERT_TRUE(cluster.start());
  TcpProxy first(cluster.member(0).client_port());
  TcpProxy balancer(first.port());
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, EtcdOptions{.endpoints = {balancer.endpoint()}});
    Recorder seen;
    auto watch = client->watch("k", {}, {}, seen.on_batch(), seen.on_lost(), soon());
    ASSERT_TRUE(watch);
    first.swallow_replies(true);
    balancer.retarget(cluster.member(1).client_port());
    // The deadline comes before gRPC's keepalive would end the connection.
    EXPECT_EQ(client->txn(put_txn("k", "1"), rt::now() + 6s).reason, Reason::kUnavailable);
    EXPECT_TRUE(put_eventually(*client, "2"));
    EXPECT_TRUE(seen.wait_events(1));
  });
}

TEST(EtcdFaults, TheAlarmCorruptIsLoggedOnce) {
  EtcdServer etcd;
  ASSERT_TRUE(etcd.start());
  grpc::ClientContext context;
  pb::AlarmRequest request;
  pb::AlarmResponse reply;
  request.set_action(pb::AlarmRequest::ACTIVATE);
  request.set_memberid(1);
  request.set_alarm(pb::CORRUPT);
  ASSERT_TRUE(pb::Maintenance::NewStub(channel_to(etcd))->Alarm(&context, request, &reply).ok());
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, EtcdOptions{.endpoints = {etcd.endpoint()}});
    const meta::Keys keys("t");
    const meta::Guard guard(keys, "a", Epoch{1});
    cluster::Membership membership(*client, keys, "a", {}, {});
    meta::Budget budget;
    cluster::EtcdCare care(*client, budget, keys, &guard, &membership, {.poll = 20ms});
    const auto errors = log::error_count();
    care.start();
    EXPECT_TRUE(eventually(
        [&] { return etcd.metric("grpc_server_started_total{grpc_method=\"Status\"") > 3; }));
    EXPECT_EQ(log::error_count(), errors + 1);
  });
}

}  // namespace
}  // namespace etcfs::testing
