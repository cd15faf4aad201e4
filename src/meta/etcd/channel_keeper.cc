#include "meta/etcd/channel_keeper.h"

#include <algorithm>

namespace etcfs::meta::etcd {

EndpointPtr ChannelKeeper::candidate_for(const Endpoint& old, Time now) {
  Address& address = addresses_.try_emplace(old.address, old.server.host, resolver_).first->second;
  address.lookup.poll(now);
  if (now < address.next_candidate) return nullptr;
  EndpointPtr candidate = choose(old, now);
  if (candidate) address.next_candidate = now + interval_for(old);
  return candidate;
}

EndpointPtr ChannelKeeper::choose(const Endpoint& old, Time now) {
  const auto fits = [&](const EndpointPtr& other) { return can_replace(old, *other); };
  // Behind a load balancer, a new connection might reach the silent member again.
  const auto ready = std::ranges::find_if(
      spares_, [&](const EndpointPtr& spare) { return fits(spare) && spare->connected(); });
  EndpointPtr connected = ready != spares_.end() ? reuse(ready) : nullptr;
  close_unused();  // destroys the other connected spares
  if (now >= addresses_.at(old.address).last_created + HostLookup::kInterval)
    std::erase_if(spares_, [&](const EndpointPtr& spare) {
      return fits(spare) && is_failed_lookup(spare->probe_status);
    });
  if (connected) return connected;

  const std::ptrdiff_t connecting = std::ranges::count_if(spares_, fits) +
                                    std::ranges::count_if(used_, [&](const EndpointPtr& other) {
                                      return fits(other) && other->probing && !other->connected();
                                    });
  // An outdated channel might never connect, so a further candidate takes its part in the race.
  if (connecting < max_connecting_ + (is_outdated(old) ? 1 : 0)) return create(old, now);
  const auto spare = std::ranges::find_if(spares_, fits);
  return spare != spares_.end() ? reuse(spare) : nullptr;
}

Nanos ChannelKeeper::interval_for(const Endpoint& old) const {
  Nanos interval = kInterval;
  for (const EndpointPtr& other : used_)
    if (can_replace(old, *other) && other->probing && other->connected()) interval *= 2;
  return interval;
}

bool ChannelKeeper::can_replace(const Endpoint& old, const Endpoint& other) const {
  return &other != &old && other.address == old.address && !is_outdated(other);
}

bool ChannelKeeper::is_outdated(const Endpoint& endpoint) const {
  const auto address = addresses_.find(endpoint.address);
  return endpoint.tls_version != credentials_.tls_version() ||
         retired_.contains(endpoint.address) ||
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

void ChannelKeeper::add(EndpointPtr endpoint) {
  retired_.erase(endpoint->address);
  if (const auto known = addresses_.find(endpoint->address); known != addresses_.end())
    endpoint->lookup_version = known->second.lookup.version();
  used_.push_back(std::move(endpoint));
}

void ChannelKeeper::retire(const std::string& address) { retired_.insert(address); }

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
