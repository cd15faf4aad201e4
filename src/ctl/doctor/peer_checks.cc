// The check of the channel between nodes. etcfsctl has no published key, so a node ends its
// connection after the TLS handshake. By then the node has proven its own key.
#include <spdlog/fmt/fmt.h>

#include "base/text.h"
#include "ctl/doctor/checks.h"
#include "meta/schema/features.h"
#include "peer/tls/tls_transport.h"
#include "rt/rt.h"

namespace etcfs::ctl::doctor {
namespace {

constexpr Nanos kPeerProbeTimeout = 2s;
constexpr const char* kPeerCheck = "peer-channel";

Check peer_warning(const std::string& detail, std::string advice) {
  return {kPeerCheck, Level::kWarning, escape_controls(detail), std::move(advice)};
}

Check probe_peer(peer::Transport& transport, const NodeInfo& node, bool several_hosts) {
  const meta::Live& live = *node.live;
  if (live.peer_key.empty())
    return peer_warning(node.name + " has no channel, so work shared with it is slower",
                        "Mount it without nopeer-channel, or see in its log why it cannot listen.");
  const auto address = input::parse_listen_address(live.address);
  if (several_hosts && address && input::is_loopback(address->host))
    return peer_warning(node.name + " listens on the loopback address " + live.address,
                        "Set its peer-address to an address that the other hosts can reach.");
  const auto link = transport.connect(live.address, rt::now() + kPeerProbeTimeout);
  if (link && (*link)->peer_key() == live.peer_key) return {};
  return peer_warning(
      fmt::format("{} is unreachable from this host at {}: {}", node.name, live.address,
                  link ? "another process answers there" : link.message()),
      "Allow that TCP port between all nodes, or set the node's peer-address and peer-ports.");
}

}  // namespace

void check_peer_channel(const Overview& overview, Checks& checks) {
  if ((overview.super.incompatible_features & meta::kFeaturePeerChannel) == 0)
    return checks.push_back(peer_warning("the feature is off, so shared work is slower",
                                         "Enable it with 'etcfsctl upgrade'."));
  std::vector<const NodeInfo*> nodes;
  std::set<std::string> hosts;
  for (const NodeInfo& node : overview.nodes) {
    if (node.state != NodeInfo::State::kAlive || !node.live || node.live->epoch != node.epoch)
      continue;
    nodes.push_back(&node);
    hosts.insert(node.live->host);
  }
  if (nodes.empty()) return checks.push_back({kPeerCheck, Level::kSkipped, "no node is live"});
  const std::unique_ptr<peer::Transport> transport = peer::make_tls_transport({});
  Checks results(nodes.size());
  rt::Group probes(rt::Runtime::current(), "probes");
  for (std::size_t i = 0; i < nodes.size(); i++)
    probes.spawn([&, i] { results[i] = probe_peer(*transport, *nodes[i], hosts.size() > 1); });
  probes.wait();
  std::erase_if(results, [](const Check& check) { return check.level == Level::kOk; });
  if (results.empty())
    results.push_back(
        {kPeerCheck, Level::kOk, fmt::format("this host reaches {0} of {0} nodes", nodes.size())});
  checks.insert(checks.end(), results.begin(), results.end());
}

}  // namespace etcfs::ctl::doctor
