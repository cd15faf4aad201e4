// A client with one endpoint, whose connection is established but gets no reply to its probe.
#include <grpcpp/grpcpp.h>
#include <gtest/gtest.h>

#include <map>
#include <mutex>
#include <thread>

#include "etcd_rpc.grpc.pb.h"
#include "tests/contract/kv_bed.h"

namespace etcfs::testing {
namespace {

// Answers its first probe. After that, the first `stalled` connections fail reads and stall probes.
class StallingMember final : etcdserverpb::KV::Service, etcdserverpb::Watch::Service {
 public:
  explicit StallingMember(std::size_t stalled) : stalled_(stalled) {
    grpc::ServerBuilder builder;
    builder.AddListeningPort("127.0.0.1:0", grpc::InsecureServerCredentials(), &port_);
    builder.RegisterService(static_cast<etcdserverpb::KV::Service*>(this));
    builder.RegisterService(static_cast<etcdserverpb::Watch::Service*>(this));
    server_ = builder.BuildAndStart();
  }

  meta::EtcdOptions options() const {
    return {.endpoints = {"127.0.0.1:" + std::to_string(port_)}};
  }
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
    if (is_stalled(*context)) return {grpc::StatusCode::UNAVAILABLE, "etcdserver: leader changed"};
    return grpc::Status::OK;
  }

  grpc::Status Watch(grpc::ServerContext* context, Stream* stream) override {
    const bool first = connections() == 0;
    etcdserverpb::WatchResponse reply;
    reply.mutable_header()->set_cluster_id(1);
    reply.mutable_header()->set_member_id(2);
    if (!is_stalled(*context) || first) stream->Write(reply);
    while (!context->IsCancelled()) std::this_thread::sleep_for(10ms);
    return grpc::Status::CANCELLED;
  }

  std::size_t stalled_;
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

}  // namespace
}  // namespace etcfs::testing
