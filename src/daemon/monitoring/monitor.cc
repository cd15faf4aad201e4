#include "daemon/monitoring/monitor.h"

#include <linux/capability.h>
#include <sys/socket.h>

#include <nlohmann/json.hpp>

#include "base/log.h"
#include "base/log_queue.h"
#include "base/metrics.h"
#include "base/text.h"
#include "cluster/health/node_health.h"
#include "daemon/node.h"
#include "fuse/caller_info.h"
#include "input/monitor_socket.h"

namespace etcfs::daemon {
namespace {

using Json = nlohmann::json;
using metrics::Gauge;

constexpr std::size_t kListedRequests = 20;

Json encode(std::uint64_t value) { return value; }
Json encode(const metrics::Distribution& value) {
  return {{"counts", value.counts}, {"nanos", value.nanos}};
}

// By name, then by label value ("" without a label).
template <class Kind>
Json encode_all() {
  Json all;
  for (int i = 0; i < static_cast<int>(Kind::kEnd); ++i) {
    const auto id = static_cast<Kind>(i);
    const metrics::Definition& metric = metrics::definition(id);
    all[std::string(metric.name)][std::string(metric.label_value())] = encode(metrics::value(id));
  }
  return all;
}

// For a peer outside this pid namespace, the mode of the socket decides.
bool may_see_status(int socket) {
  ucred peer{};
  socklen_t size = sizeof peer;
  if (::getsockopt(socket, SOL_SOCKET, SO_PEERCRED, &peer, &size) != 0) return false;
  if (peer.pid == 0) return true;
  const auto known = fuse::read_credentials(peer.pid, peer.uid);
  return known && !known->user_namespace && (known->capabilities >> CAP_SYS_ADMIN & 1) != 0;
}

}  // namespace

Monitor::Monitor(rt::Runtime& runtime, const Config& config, const MountWatch& mount,
                 std::function<Subject()> subject)
    : config_(config),
      mount_(mount),
      subject_(std::move(subject)),
      started_(runtime.now()),
      tracker_(
          config.slow_threshold, [this](Ino ino) { return path_of(ino); },
          [this] { return refresh(); }),
      network_(runtime, [this](std::string_view path, int) { return page(path); }),
      // /status has file names, so it stays off the network.
      local_(runtime,
             [this](std::string_view path, int socket) {
               if (path != "/status") return page(path);
               return may_see_status(socket) ? status_page() : MetricsEndpoint::Page{403};
             }),
      stuck_check_(1s, [this] { tracker_.log_stuck_requests(); }),
      certificates_(config) {}

void Monitor::listen_locally(const std::string& device) {
  if (const auto listening = local_.listen_unix(input::monitor_socket_path(device)); !listening)
    ETCFS_LOG_WARN("etcfsctl top cannot reach this mount", log::field("why", listening.message()));
}

std::string_view Monitor::refresh() {
  const Subject subject = subject_();
  metrics::set(Gauge::kSuspended, 1);  // unless a node says otherwise
  for (const Gauge gauge :
       {Gauge::kDirtyBytes, Gauge::kUncommittedSteps, Gauge::kCachedInodes, Gauge::kLiveNodes,
        Gauge::kPeerChannelListening, Gauge::kPeersConnected, Gauge::kPeersUnreachable})
    metrics::set(gauge, 0);
  metrics::set(metrics::Counter::kDroppedLogLines, log::dropped_lines());
  metrics::set(Gauge::kRequests, subject.running_handlers);
  metrics::set(Gauge::kOldestRequest, tracker_.oldest_age().count());
  if (subject.node) subject.node->publish_metrics();
  if (subject.phase == Phase::kStarting) return "starting";
  if (subject.phase == Phase::kFenced) return "fenced";
  if (subject.phase == Phase::kFailed) return "failed";
  if (subject.phase == Phase::kStopping) return "stopping";
  if (metrics::value(Gauge::kSuspended) != 0) return "suspended";
  const cluster::Membership& membership = subject.node->membership();
  metrics::set(Gauge::kLiveNodes, membership.members().size());
  const cluster::Trouble trouble = membership.health().trouble();
  if (trouble == cluster::Trouble::kEtcdSlow) return "suspended";
  return trouble == cluster::Trouble::kNone ? "ready" : trouble_name(trouble);
}

std::string Monitor::path_of(Ino ino) const {
  const Subject subject = subject_();
  if (subject.phase == Phase::kServing) return subject.node->fs().cached_path(ino);
  return ino == kRootIno ? "/" : unknown_path(ino);
}

MetricsEndpoint::Page Monitor::page(std::string_view path) {
  const std::string state(refresh());
  if (path == "/metrics")
    return {200, metrics::text(config_.fs_name, config_.node),
            "text/plain; version=0.0.4; charset=utf-8"};
  // A restart cures none of the states, and would discard the writes of a suspended node.
  if (path == "/healthz") return {200, "ok\n"};
  if (path == "/readyz") return {state == "ready" ? 200U : 503U, state + '\n'};
  return {404, "see /metrics, /healthz and /readyz\n"};
}

// etcfsctl may be of another version: add members, but do not change them.
MetricsEndpoint::Page Monitor::status_page() {
  const std::string_view state = refresh();
  Json requests = Json::array();
  for (const fuse::RequestReport& request : tracker_.oldest(kListedRequests))
    requests.push_back({{"operation", request.operation},
                        {"ino", request.ino.v},
                        {"path", escape_controls(request.path)},
                        {"pid", request.pid},
                        {"seconds", std::chrono::duration<double>(request.duration).count()},
                        {"waiting_for", request.waiting_for}});
  const Json status{{"node", config_.node},
                    {"state", state},
                    {"started_ns", (started_ - Time{}).count()},
                    {"uptime_ns", (rt::now() - started_).count()},
                    {"reachable", mount_.status().reachable},
                    {"in_flight", tracker_.in_flight()},
                    {"requests", std::move(requests)},
                    {"counters", encode_all<metrics::Counter>()},
                    {"gauges", encode_all<Gauge>()},
                    {"histograms", encode_all<metrics::Histogram>()}};
  return {200, status.dump(), "application/json"};
}

}  // namespace etcfs::daemon
