#include "meta/etcd/endpoint.h"

#include <cstdlib>

namespace etcfs::meta::etcd {
namespace {

// If a name server refuses a query, the default resolver of gRPC 1.51 shuts down a descriptor that
// c-ares has closed. That can be another socket of this process by then. This runs before main(),
// and so before any other thread reads the environment.
[[maybe_unused]] const int kUseSystemResolver = ::setenv("GRPC_DNS_RESOLVER", "native", 0);

grpc::ChannelArguments channel_arguments(std::chrono::milliseconds connect_limit) {
  grpc::ChannelArguments args;
  args.SetMaxReceiveMessageSize(-1);
  args.SetMaxSendMessageSize(-1);
  // A transaction is sent once; what is to be repeated is decided here and not below.
  args.SetInt(GRPC_ARG_ENABLE_RETRIES, 0);
  args.SetInt(GRPC_ARG_SERVICE_CONFIG_DISABLE_RESOLUTION, 1);
  args.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);
  args.SetInt(GRPC_ARG_USE_LOCAL_SUBCHANNEL_POOL, 1);
  // etcd hangs up on whoever pings more often than every 5 s.
  args.SetInt(GRPC_ARG_KEEPALIVE_TIME_MS, 6'000);
  args.SetInt(GRPC_ARG_KEEPALIVE_TIMEOUT_MS, 2'000);
  args.SetInt(GRPC_ARG_HTTP2_MAX_PINGS_WITHOUT_DATA, 0);
  args.SetInt(GRPC_ARG_INITIAL_RECONNECT_BACKOFF_MS, 50);
  args.SetInt(GRPC_ARG_MIN_RECONNECT_BACKOFF_MS, static_cast<int>(connect_limit.count()));
  args.SetInt(GRPC_ARG_MAX_RECONNECT_BACKOFF_MS, 1'000);
  // An etcd pod gets a new address at each restart, and the default of 30 s can exceed the TTL.
  args.SetInt(GRPC_ARG_DNS_MIN_TIME_BETWEEN_RESOLUTIONS_MS, 1'000);
  return args;
}

}  // namespace

bool is_failed_lookup(const grpc::Status& status) {
  return status.error_message().starts_with("DNS resolution failed");
}

EndpointPtr make_endpoint(const std::string& address, const input::Endpoint& server,
                          const Credentials& credentials, std::chrono::milliseconds connect_limit) {
  const TlsFiles& pem = credentials.tls_files();
  auto endpoint = std::make_shared<Endpoint>();
  endpoint->tls_version = credentials.tls_version();
  endpoint->connect_limit = connect_limit;
  endpoint->address = address;
  endpoint->server = server;
  endpoint->server.tls = server.tls || credentials.has_tls_files();
  endpoint->channel = grpc::CreateCustomChannel(
      server.authority(),
      endpoint->server.tls ? grpc::SslCredentials({pem.ca.text, pem.key.text, pem.cert.text})
                           : grpc::InsecureChannelCredentials(),
      channel_arguments(connect_limit));
  endpoint->kv = pb::KV::NewStub(endpoint->channel);
  endpoint->watch = pb::Watch::NewStub(endpoint->channel);
  endpoint->lease = pb::Lease::NewStub(endpoint->channel);
  endpoint->maintenance = pb::Maintenance::NewStub(endpoint->channel);
  endpoint->auth = pb::Auth::NewStub(endpoint->channel);
  endpoint->cluster = pb::Cluster::NewStub(endpoint->channel);
  return endpoint;
}

}  // namespace etcfs::meta::etcd
