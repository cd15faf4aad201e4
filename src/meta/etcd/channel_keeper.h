// Keeps each channel to etcd until it is safe to destroy it.
//
// gRPC 1.51 never closes a connection whose handshake completes after its channel was destroyed.
// A channel that has failed to connect keeps trying, so only a connected or idle one may go.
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
      : credentials_(credentials), kept_(std::move(endpoints)) {}

  // Returns an endpoint with the address of `old` that has no connection yet and needs a probe.
  EndpointPtr replacement_for(const Endpoint& old);
  void close_unused();

 private:
  // For each address. A longer outage reuses these instead of adding channels.
  static constexpr std::ptrdiff_t kMaxUnused = 4;

  const Credentials& credentials_;
  std::vector<EndpointPtr> kept_;
};

}  // namespace etcfs::meta::etcd
