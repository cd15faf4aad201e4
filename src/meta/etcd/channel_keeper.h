// Keeps each channel to etcd until it is safe to destroy it.
//
// gRPC 1.51 never closes a connection whose handshake completes after its channel was destroyed.
// A channel that has failed to connect keeps trying, so only a connected or idle one may go.
// The exceptions are a change of the TLS files and the end of the client, which destroy any.
#pragma once

#include <cstddef>
#include <utility>
#include <vector>

#include "meta/etcd/credentials.h"
#include "meta/etcd/endpoint.h"

namespace etcfs::meta::etcd {

class ChannelKeeper {
 public:
  ChannelKeeper(const Credentials& credentials, std::vector<EndpointPtr> endpoints)
      : credentials_(credentials), used_(std::move(endpoints)) {}

  // Returns an endpoint with the address of `old` and another connection. It needs a probe.
  EndpointPtr replacement_for(const Endpoint& old);
  void close_unused();

 private:
  // For each address. A longer outage reuses the spares instead of adding channels.
  static constexpr std::ptrdiff_t kMaxSpares = 4;

  EndpointPtr reuse(std::vector<EndpointPtr>::iterator spare);

  const Credentials& credentials_;
  std::vector<EndpointPtr> used_;
  std::vector<EndpointPtr> spares_;  // unused; each tries to connect about once a second
};

}  // namespace etcfs::meta::etcd
