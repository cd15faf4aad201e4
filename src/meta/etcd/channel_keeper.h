// Decides when an address of etcd gets another channel, and keeps each channel until it is safe to
// destroy it.
//
// gRPC 1.51 never closes a connection whose handshake completes after its channel was destroyed.
// A channel that has failed to connect keeps trying, so only a connected or idle one may go.
// The exceptions are the end of the client, a channel without an address, and an outdated channel:
// one that is older than the TLS files or than an address of its host name. After failed lookups,
// gRPC waits up to two minutes before the next one, so only a new channel finds the address soon.
#pragma once

#include <cstddef>
#include <map>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "meta/etcd/credentials.h"
#include "meta/etcd/endpoint.h"
#include "meta/etcd/host_lookup.h"

namespace etcfs::meta::etcd {

class ChannelKeeper {
 public:
  static constexpr Nanos kInterval = 300ms;  // the shortest between two candidates for an address

  ChannelKeeper(const Credentials& credentials, std::vector<EndpointPtr> endpoints,
                Resolver resolver = system_resolver)
      : credentials_(credentials),
        resolver_(std::move(resolver)),
        max_connecting_(endpoints.size() > 1 ? 1 : 3),
        used_(std::move(endpoints)) {}

  // Returns a candidate to replace `old`: the same address with another connection. The caller
  // probes it. Returns null if it is too early, or if enough candidates are still connecting.
  EndpointPtr candidate_for(const Endpoint& old, Time now);
  void close_unused();
  void add(EndpointPtr endpoint);           // of a new member
  void retire(const std::string& address);  // all of its channels become outdated

 private:
  struct Address {
    Address(const std::string& host, const Resolver& resolver) : lookup(host, resolver) {}

    HostLookup lookup;
    Time next_candidate{};
    Time last_created{};
  };

  EndpointPtr choose(const Endpoint& old, Time now);
  // Each pending probe on a connected candidate doubles it: more connections would delay the probe.
  Nanos interval_for(const Endpoint& old) const;
  bool can_replace(const Endpoint& old, const Endpoint& other) const;
  bool is_outdated(const Endpoint& endpoint) const;
  // The channels of an address race with both limits. This returns the one that fewer of them have.
  std::chrono::milliseconds rarer_connect_limit(const std::string& address) const;
  EndpointPtr reuse(std::vector<EndpointPtr>::iterator spare);
  EndpointPtr create(const Endpoint& old, Time now);

  const Credentials& credentials_;
  const Resolver resolver_;
  // For each address, besides the channel in use. Handshakes slow each other on an overloaded host.
  // A single endpoint gets more, because it may be a load balancer with a silent member.
  const std::ptrdiff_t max_connecting_;
  std::vector<EndpointPtr> used_;
  std::vector<EndpointPtr> spares_;  // unused; each keeps trying to connect
  std::map<std::string, Address> addresses_;
  std::set<std::string> retired_;
};

}  // namespace etcfs::meta::etcd
