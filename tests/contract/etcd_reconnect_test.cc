// A client whose connection to etcd gets no more replies, or is slow to set up.
#include <grpcpp/grpcpp.h>
#include <gtest/gtest.h>

#include <atomic>
#include <map>
#include <mutex>
#include <thread>

#include "etcd_rpc.grpc.pb.h"
#include "tests/contract/kv_bed.h"
#include "tests/contract/tcp_proxy.h"

namespace etcfs::testing {
namespace {

enum class Reads { kFail, kHang };

// From the first read on, the first `stalled` connections answer neither reads nor probes.
// On later connections, a watch gets one event.
class StallingMember final : etcdserverpb::KV::Service, etcdserverpb::Watch::Service {
 public:
  explicit StallingMember(std::size_t stalled, Reads reads = Reads::kFail)
      : stalled_(stalled), reads_(reads) {
    grpc::ServerBuilder builder;
    builder.AddListeningPort("127.0.0.1:0", grpc::InsecureServerCredentials(), &port_);
    builder.AddChannelArgument(GRPC_ARG_HTTP2_MAX_PING_STRIKES, 0);  // etcd accepts our pings too
    builder.RegisterService(static_cast<etcdserverpb::KV::Service*>(this));
    builder.RegisterService(static_cast<etcdserverpb::Watch::Service*>(this));
    server_ = builder.BuildAndStart();
  }

  meta::EtcdOptions options() const {
    return {.endpoints = {"127.0.0.1:" + std::to_string(port_)}};
  }
  int port() const { return port_; }
  void delay_probes(Nanos delay) { probe_delay_ = delay; }
  std::size_t connections() {
    const std::lock_guard lock(mutex_);
    return numbers_.size();
  }

 private:
  using Stream = grpc::ServerReaderWriter<etcdserverpb::WatchResponse, etcdserverpb::WatchRequest>;

  bool is_stalled(const grpc::ServerContext& context) {
    const std::lock_guard lock(mutex_);
    return numbers_.emplace(context.peer(), numbers_.size()).first->second < stalled_;
  }

  grpc::Status Range(grpc::ServerContext* context, const etcdserverpb::RangeRequest* /*request*/,
                     etcdserverpb::RangeResponse* /*reply*/) override {
    has_read_ = true;
    if (!is_stalled(*context)) return grpc::Status::OK;
    if (reads_ == Reads::kHang) return hang(*context);
    return {grpc::StatusCode::UNAVAILABLE, "etcdserver: leader changed"};
  }

  grpc::Status Watch(grpc::ServerContext* context, Stream* stream) override {
    etcdserverpb::WatchRequest request;
    if ((is_stalled(*context) && has_read_) || !stream->Read(&request)) return hang(*context);
    std::this_thread::sleep_for(probe_delay_.load());
    etcdserverpb::WatchResponse reply;
    reply.mutable_header()->set_cluster_id(1);
    reply.mutable_header()->set_member_id(2);
    reply.set_watch_id(request.create_request().watch_id());
    reply.set_created(true);
    stream->Write(reply);
    reply.set_created(false);
    auto* changed = reply.add_events()->mutable_kv();
    changed->set_key(request.create_request().key());
    changed->set_mod_revision(1);
    if (!is_stalled(*context)) stream->Write(reply);
    return hang(*context);
  }

  static grpc::Status hang(const grpc::ServerContext& context) {
    while (!context.IsCancelled()) std::this_thread::sleep_for(10ms);
    return grpc::Status::CANCELLED;
  }

  std::size_t stalled_;
  Reads reads_;
  std::atomic<bool> has_read_ = false;
  std::atomic<Nanos> probe_delay_ = Nanos(0);
  std::mutex mutex_;
  std::map<std::string, std::size_t> numbers_;  // of the connections, by the client's address
  int port_ = 0;
  std::unique_ptr<grpc::Server> server_;
};

TEST(EtcdReconnect, ANewConnectionToTheSameMemberReplacesAStalledOne) {
  StallingMember member(1);
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, member.options());
    EXPECT_TRUE(client->range({.key = "k"}, {}, soon()));
  });
  EXPECT_GE(member.connections(), 2U);
}

TEST(EtcdReconnect, WatchesMoveToTheNewConnection) {
  StallingMember member(1);
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, member.options());
    Recorder recorder;
    const auto watch = client->watch("k", {}, {}, recorder.on_batch(), recorder.on_lost(), soon());
    ASSERT_TRUE(watch);
    EXPECT_TRUE(client->range({.key = "k"}, {}, soon()));
    EXPECT_TRUE(recorder.wait_events(1));
  });
}

TEST(EtcdReconnect, ASilentConnectionIsReplacedAmongSeveralEndpoints) {
  StallingMember first(1, Reads::kHang), second(1, Reads::kHang);
  meta::EtcdOptions options = first.options();
  options.endpoints.push_back(second.options().endpoints[0]);
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, options);
    EXPECT_TRUE(client->range({.key = "k"}, {}, soon()));
  });
}

TEST(EtcdReconnect, NewConnectionsBackOffWhileAProbeIsPending) {
  StallingMember member(SIZE_MAX);
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, member.options());
    for (int i = 0; i < 10; i++) EXPECT_FALSE(client->range({.key = "k"}, {}, rt::now() + 600ms));
  });
  EXPECT_GE(member.connections(), 4U);
  EXPECT_LE(member.connections(), 8U);
}

// Like the heartbeats during an outage, the callers reach their deadlines in quick succession.
void expect_reply_despite_short_deadlines(const meta::EtcdOptions& options,
                                          TcpProxy* cut_at_first = nullptr) {
  rt::Runtime runtime;
  run_in_fiber(runtime, [&] {
    Client client(runtime, options);
    const auto read = [&] { return client->range({.key = "k"}, {}, rt::now() + 600ms); };
    if (cut_at_first) {
      cut_at_first->cut();
      EXPECT_FALSE(read());
      cut_at_first->restore();
    }
    for (const Time end = rt::now() + 60s; !read();) ASSERT_LT(rt::now(), end);
  });
}

TEST(EtcdReconnect, ASlowHandshakeCompletes) {
  const StallingMember member(0);
  const TcpProxy proxy(member.port(), 1500ms);
  expect_reply_despite_short_deadlines({.endpoints = {proxy.endpoint()}});
}

TEST(EtcdReconnect, ASlowHandshakeCompletesAfterARefusal) {
  const StallingMember member(0);
  TcpProxy proxy(member.port(), 1500ms);
  expect_reply_despite_short_deadlines({.endpoints = {proxy.endpoint()}}, &proxy);
}

TEST(EtcdReconnect, ASlowHandshakeWithAHostNameCompletes) {
  const StallingMember member(0);
  const TcpProxy proxy(member.port(), 1500ms);
  expect_reply_despite_short_deadlines(
      {.endpoints = {"localhost:" + std::to_string(proxy.port())}});
}

TEST(EtcdReconnect, ASlowProbeOutlastsSwitchesOfTheEndpoint) {
  StallingMember first(0), second(0);
  meta::EtcdOptions options{.cluster_id = 1};
  for (StallingMember* member : {&first, &second}) {
    member->delay_probes(2s);
    options.endpoints.push_back(member->options().endpoints[0]);
  }
  expect_reply_despite_short_deadlines(options);
}

}  // namespace
}  // namespace etcfs::testing
