#include "meta/etcd/channel_keeper.h"

#include <algorithm>

namespace etcfs::meta::etcd {

EndpointPtr ChannelKeeper::replacement_for(const Endpoint& old, Time now) {
  const auto fits = [&](const EndpointPtr& spare) {
    return spare->address == old.address && spare->tls_version == credentials_.tls_version();
  };
  // Behind a load balancer, a new connection might reach the silent member again.
  const auto connected = std::ranges::find_if(spares_, [&](const EndpointPtr& spare) {
    return fits(spare) && spare->channel->GetState(false) == GRPC_CHANNEL_READY;
  });
  EndpointPtr preferred = connected != spares_.end() ? reuse(connected) : nullptr;
  close_unused();
  if (preferred) return preferred;
  const std::ptrdiff_t count = std::ranges::count_if(spares_, fits);
  const auto first = std::ranges::find_if(spares_, fits);
  if (count >= kMaxSpares && !lookup_due(old, now)) return reuse(first);
  if (count >= kMaxSparesOfName) spares_.erase(first);
  next_lookup_[old.address] = now + kLookupInterval;
  return used_.emplace_back(make_endpoint(old.address, old.server, credentials_));
}

bool ChannelKeeper::lookup_due(const Endpoint& endpoint, Time now) const {
  if (input::parse_ip_address(endpoint.server.host)) return false;
  const auto next = next_lookup_.find(endpoint.address);
  return next == next_lookup_.end() || now >= next->second;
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
