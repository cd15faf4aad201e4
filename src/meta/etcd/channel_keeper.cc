#include "meta/etcd/channel_keeper.h"

#include <algorithm>

namespace etcfs::meta::etcd {

EndpointPtr ChannelKeeper::replacement_for(const Endpoint& old, Time now) {
  const auto fits = [&](const EndpointPtr& spare) {
    return spare->address == old.address && spare->tls_version == credentials_.tls_version();
  };
  // For a host name, only a new channel restarts the interval, because only that makes a lookup.
  if (input::parse_ip_address(old.server.host)) next_channel_[old.address] = now + kChannelInterval;
  // Behind a load balancer, a new connection might reach the silent member again.
  const auto connected = std::ranges::find_if(spares_, [&](const EndpointPtr& spare) {
    return fits(spare) && spare->channel->GetState(false) == GRPC_CHANNEL_READY;
  });
  EndpointPtr preferred = connected != spares_.end() ? reuse(connected) : nullptr;
  close_unused();
  if (preferred) return preferred;
  const bool needs_lookup = lookup_due(old, now);
  const auto races = [&](const EndpointPtr& other) {
    return other.get() != &old && fits(other) && other->probing;
  };
  if (has_alternatives_ && !needs_lookup && std::ranges::any_of(used_, races)) return nullptr;
  const std::ptrdiff_t count = std::ranges::count_if(spares_, fits);
  const auto first = std::ranges::find_if(spares_, fits);
  if (count >= (has_alternatives_ ? 1 : kMaxSpares) && !needs_lookup) return reuse(first);
  if (count >= kMaxSparesOfName) {
    // A spare with the long limit is more likely to complete its handshake later, and so to leak.
    const auto brief = std::ranges::find_if(spares_, [&](const EndpointPtr& spare) {
      return fits(spare) && spare->connect_limit == kShortConnect;
    });
    spares_.erase(brief != spares_.end() ? brief : first);
  }
  next_channel_[old.address] = now + kChannelInterval;
  return used_.emplace_back(
      make_endpoint(old.address, old.server, credentials_, rarer_connect_limit(old.address)));
}

std::chrono::milliseconds ChannelKeeper::rarer_connect_limit(const std::string& address) const {
  int surplus_of_short = 0;
  for (const auto* list : {&used_, &spares_})
    for (const EndpointPtr& endpoint : *list)
      if (endpoint->address == address)
        surplus_of_short += endpoint->connect_limit == kShortConnect ? 1 : -1;
  return surplus_of_short > 0 ? kLongConnect : kShortConnect;
}

bool ChannelKeeper::lookup_due(const Endpoint& endpoint, Time now) const {
  return !input::parse_ip_address(endpoint.server.host) && replacement_due(endpoint, now);
}

bool ChannelKeeper::replacement_due(const Endpoint& endpoint, Time now) const {
  const auto next = next_channel_.find(endpoint.address);
  return next == next_channel_.end() || now >= next->second;
}

EndpointPtr ChannelKeeper::reuse(std::vector<EndpointPtr>::iterator spare) {
  (*spare)->cluster_id.reset();
  used_.push_back(*spare);
  spares_.erase(spare);
  return used_.back();
}

void ChannelKeeper::close_unused() {
  for (EndpointPtr& endpoint : used_)
    if (endpoint.use_count() == 1) spares_.push_back(std::exchange(endpoint, nullptr));
  std::erase(used_, nullptr);
  std::erase_if(spares_, [this](const EndpointPtr& spare) {
    // A channel with replaced TLS files might never connect.
    if (spare->tls_version != credentials_.tls_version()) return true;
    const grpc_connectivity_state state = spare->channel->GetState(false);
    return state == GRPC_CHANNEL_READY || state == GRPC_CHANNEL_IDLE;
  });
}

}  // namespace etcfs::meta::etcd
