#include "meta/etcd/channel_keeper.h"

#include <algorithm>

namespace etcfs::meta::etcd {
namespace {

bool is_connected(const EndpointPtr& endpoint) {
  return endpoint->channel->GetState(false) == GRPC_CHANNEL_READY;
}

}  // namespace

EndpointPtr ChannelKeeper::candidate_for(const Endpoint& old, Time now) {
  Address& address =
      addresses_.try_emplace(old.address, HostLookup(old.server.host, resolver_)).first->second;
  address.lookup.poll(now);
  if (now < address.next_candidate) return nullptr;
  const auto fits = [&](const EndpointPtr& other) {
    return other.get() != &old && other->address == old.address && !is_outdated(*other);
  };
  // Behind a load balancer, a new connection might reach the silent member again.
  const auto connected = std::ranges::find_if(
      spares_, [&](const EndpointPtr& spare) { return fits(spare) && is_connected(spare); });
  EndpointPtr candidate = connected != spares_.end() ? reuse(connected) : nullptr;
  close_unused();
  if (now >= address.last_created + HostLookup::kInterval)
    std::erase_if(spares_, [&](const EndpointPtr& spare) {
      return fits(spare) && is_failed_lookup(spare->probe_status);
    });

  Nanos interval = kInterval;
  std::ptrdiff_t connecting = std::ranges::count_if(spares_, fits);
  for (const EndpointPtr& other : used_) {
    if (!fits(other) || !other->probing) continue;
    if (is_connected(other)) {
      interval *= 2;  // more connections would delay this pending probe
    } else {
      connecting++;
    }
  }
  // An outdated channel might never connect, so a further candidate takes its part in the race.
  const std::ptrdiff_t limit = max_connecting_ + (is_outdated(old) ? 1 : 0);
  if (!candidate && connecting < limit) candidate = create(old, now);
  if (const auto spare = std::ranges::find_if(spares_, fits); !candidate && spare != spares_.end())
    candidate = reuse(spare);
  if (candidate) address.next_candidate = now + interval;
  return candidate;
}

bool ChannelKeeper::is_outdated(const Endpoint& endpoint) const {
  const auto address = addresses_.find(endpoint.address);
  return endpoint.tls_version != credentials_.tls_version() ||
         (address != addresses_.end() &&
          endpoint.lookup_version != address->second.lookup.version());
}

std::chrono::milliseconds ChannelKeeper::rarer_connect_limit(const std::string& address) const {
  int surplus_of_short = 0;
  for (const auto* list : {&used_, &spares_})
    for (const EndpointPtr& endpoint : *list)
      if (endpoint->address == address && !is_outdated(*endpoint))
        surplus_of_short += endpoint->connect_limit == kShortConnect ? 1 : -1;
  return surplus_of_short > 0 ? kLongConnect : kShortConnect;
}

EndpointPtr ChannelKeeper::reuse(std::vector<EndpointPtr>::iterator spare) {
  (*spare)->cluster_id.reset();
  used_.push_back(*spare);
  spares_.erase(spare);
  return used_.back();
}

EndpointPtr ChannelKeeper::create(const Endpoint& old, Time now) {
  EndpointPtr endpoint =
      make_endpoint(old.address, old.server, credentials_, rarer_connect_limit(old.address));
  Address& address = addresses_.at(old.address);
  endpoint->lookup_version = address.lookup.version();
  address.last_created = now;
  return used_.emplace_back(std::move(endpoint));
}

void ChannelKeeper::close_unused() {
  for (EndpointPtr& endpoint : used_)
    if (endpoint.use_count() == 1) spares_.push_back(std::exchange(endpoint, nullptr));
  std::erase(used_, nullptr);
  std::erase_if(spares_, [this](const EndpointPtr& spare) {
    const grpc_connectivity_state state = spare->channel->GetState(false);
    return state == GRPC_CHANNEL_READY || state == GRPC_CHANNEL_IDLE || is_outdated(*spare);
  });
}

}  // namespace etcfs::meta::etcd
