// Keeps each channel to etcd until it is safe to destroy it.
//
// gRPC 1.51 never closes a connection whose handshake completes after its channel was destroyed.
// A channel that has failed to connect keeps trying, so only a connected or idle one may go.
// The exceptions are a change of the TLS files, the end of the client, and a host name that stays
// unreachable: after failed lookups gRPC waits up to two minutes, unless the channel is new.
#pragma once

#include <cstddef>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "meta/etcd/credentials.h"
#include "meta/etcd/endpoint.h"

namespace etcfs::meta::etcd {

class ChannelKeeper {
 public:
  ChannelKeeper(const Credentials& credentials, std::vector<EndpointPtr> endpoints)
      : credentials_(credentials),
        has_alternatives_(endpoints.size() > 1),
        used_(std::move(endpoints)) {}

  // Returns an endpoint with the address of `old` and another connection. It needs a probe.
  // Returns null if other endpoints exist and an earlier replacement is still being probed.
  EndpointPtr replacement_for(const Endpoint& old, Time now);
  // Whether an endpoint that cannot connect should try another channel now.
  bool replacement_due(const Endpoint& endpoint, Time now) const;
  void close_unused();

 private:
  // For each address. A longer outage reuses the spares instead of adding channels.
  static constexpr std::ptrdiff_t kMaxSpares = 4;
  // Lookups add channels up to this number. After that, each destroys a spare.
  static constexpr std::ptrdiff_t kMaxSparesOfName = 12;
  static constexpr Nanos kChannelInterval = 1s;  // well below the TTL

  // Whether the address is a host name that no new channel has looked up lately.
  bool lookup_due(const Endpoint& endpoint, Time now) const;
  // The channels of an address race with both limits. This returns the one that fewer of them have.
  std::chrono::milliseconds rarer_connect_limit(const std::string& address) const;
  EndpointPtr reuse(std::vector<EndpointPtr>::iterator spare);

  const Credentials& credentials_;
  // With several endpoints, one spare each is enough, and more handshakes only slow each other.
  const bool has_alternatives_;
  std::vector<EndpointPtr> used_;
  std::vector<EndpointPtr> spares_;           // unused; each keeps trying to connect
  std::map<std::string, Time> next_channel_;  // by address
};

}  // namespace etcfs::meta::etcd
