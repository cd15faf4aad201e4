#include "meta/etcd/channel_keeper.h"

#include <algorithm>

namespace etcfs::meta::etcd {

EndpointPtr ChannelKeeper::replacement_for(const Endpoint& old) {
  close_unused();
  const auto is_spare = [&](const EndpointPtr& endpoint) {
    return endpoint.use_count() == 1 && endpoint->address == old.address;
  };
  if (std::ranges::count_if(kept_, is_spare) < kMaxUnused)
    return kept_.emplace_back(make_endpoint(old.address, old.server, credentials_));
  EndpointPtr spare = *std::ranges::find_if(kept_, is_spare);
  spare->cluster_id.reset();
  return spare;
}

void ChannelKeeper::close_unused() {
  std::erase_if(kept_, [this](const EndpointPtr& endpoint) {
    if (endpoint.use_count() > 1) return false;
    // A channel with replaced TLS files might never connect.
    if (endpoint->tls_version != credentials_.tls_version()) return true;
    const grpc_connectivity_state state = endpoint->channel->GetState(false);
    return state == GRPC_CHANNEL_READY || state == GRPC_CHANNEL_IDLE;
  });
}

}  // namespace etcfs::meta::etcd
