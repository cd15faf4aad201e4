// One gRPC channel to an address of etcd, and what the last probe found out about the server there.
#pragma once

#include <grpcpp/grpcpp.h>

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "etcd_rpc.grpc.pb.h"
#include "input/endpoint.h"
#include "meta/etcd/credentials.h"
#include "meta/etcd/messages.h"

namespace etcfs::meta::etcd {

// How long one attempt to connect may take, including the TLS handshake.
constexpr std::chrono::milliseconds kShortConnect{1'000};  // soon abandons a dead path
constexpr std::chrono::milliseconds kLongConnect{10'000};  // enough for an overloaded host

struct Endpoint {
  std::string address;
  input::Endpoint server;
  unsigned tls_version = 0;     // Credentials::tls_version() when the channel was made
  unsigned lookup_version = 0;  // and HostLookup::version()
  std::chrono::milliseconds connect_limit = kShortConnect;
  std::shared_ptr<grpc::Channel> channel;
  std::unique_ptr<pb::KV::Stub> kv;
  std::unique_ptr<pb::Watch::Stub> watch;
  std::unique_ptr<pb::Lease::Stub> lease;
  std::unique_ptr<pb::Maintenance::Stub> maintenance;
  std::unique_ptr<pb::Auth::Stub> auth;
  std::unique_ptr<pb::Cluster::Stub> cluster;

  bool retired = false;  // no longer a member; it only fills its index
  bool probing = false;
  grpc::Status probe_status;
  std::optional<std::uint64_t> cluster_id;  // empty: needs a probe; 0: a proxy left the id out
  std::uint64_t member_id = 0;

  bool connected() const { return channel->GetState(false) == GRPC_CHANNEL_READY; }
};
using EndpointPtr = std::shared_ptr<Endpoint>;

// Whether a call failed because its channel has no address for the host name.
bool is_failed_lookup(const grpc::Status& status);

// The channel connects at its first call and shares its connection with no other channel.
EndpointPtr make_endpoint(const std::string& address, const input::Endpoint& server,
                          const Credentials& credentials,
                          std::chrono::milliseconds connect_limit = kShortConnect);

}  // namespace etcfs::meta::etcd
