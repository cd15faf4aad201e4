#include "cluster/health/node_health.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "base/metrics.h"
#include "cluster/margin.h"

namespace etcfs::cluster {
namespace {

constexpr Nanos kShortestDeviceTrouble = 2s;  // a busy device can take so long for a flush
constexpr std::size_t kMaxUnwatched = 1000;
constexpr unsigned kMaxEtcdProbes = 4;  // so that a few lost messages fence nobody

void set_trouble_gauges(Trouble trouble) {
  using metrics::Gauge;
  metrics::set(Gauge::kUnhealthyEtcdSlow, trouble == Trouble::kEtcdSlow);
  metrics::set(Gauge::kUnhealthyEtcdStalled, trouble == Trouble::kEtcdStalled);
  metrics::set(Gauge::kUnhealthyDeviceFailing, trouble == Trouble::kDeviceFailing);
  metrics::set(Gauge::kUnhealthyDeviceHanging, trouble == Trouble::kDeviceHanging);
}

}  // namespace

NodeHealth::NodeHealth(const Options& options)
    : options_(options),
      etcd_{.sensor = options.etcd, .prefix = "etcd-"},
      device_{.sensor = options.device, .prefix = "device-"} {}

// Until here, the gauges show why the previous epoch of this mount has ended.
void NodeHealth::start() {
  answered_ = rt::now();
  set_trouble_gauges(Trouble::kNone);
}

// A probe of etcd follows a timely reply, so that an outage does not make it fail.
void NodeHealth::note_reply(Time sent, rt::Group& fibers) {
  if (rt::now() - sent > longest_round_trip(options_.ttl)) return;
  if (etcd_is_slow()) unwatched_.clear();  // the watch needs time to reconnect
  // A new TCP connection carries small messages until it loses a large one. A heartbeat on it would
  // make the peers wait another TTL.
  if (etcd_is_away() && etcd_.sensor) etcd_.untested = etcd_.probe_requested = true;
  answered_ = std::max(answered_, sent);
  // A probe that a later request has overtaken is probably lost. After a common outage the peers
  // may wait only half a TTL, which is less than its timeout.
  const bool repeats =
      (etcd_.untested || etcd_.symptom()) && etcd_.probed <= sent - options_.ttl / 10;
  if (repeats) etcd_.probe_requested = true;
  probe_if_due(etcd_, repeats ? kMaxEtcdProbes : 1, fibers);
  probe_if_due(device_, 1, fibers);
}

void NodeHealth::probe_if_due(Dependency& dependency, unsigned most, rt::Group& fibers) {
  if (!dependency.sensor || dependency.probes >= most) return;
  if (!std::exchange(dependency.probe_requested, false) && !dependency.sensor->needs_probe())
    return;
  ++dependency.probes;
  dependency.probed = rt::now();
  fibers.spawn([&dependency] {
    dependency.sensor->probe();
    if (!dependency.symptom()) dependency.untested = false;
    --dependency.probes;
  });
}

void NodeHealth::note_heartbeat(Revision stored) {
  if (stored > watched_ && unwatched_.size() < kMaxUnwatched) unwatched_.emplace(stored, rt::now());
}

void NodeHealth::note_watched(Revision revision) {
  watched_ = std::max(watched_, revision);
  unwatched_.erase(unwatched_.begin(), unwatched_.upper_bound(watched_));
}

void NodeHealth::note_peer_heartbeat(const NodeName& peer, const meta::Beat& beat) {
  longest_ttl_ = std::max<Nanos>(longest_ttl_, beat.ttl);
  for (Dependency* dependency : {&etcd_, &device_}) {
    const bool troubled = beat.trouble.starts_with(dependency->prefix);
    const bool slow = beat.trouble == trouble_name(Trouble::kEtcdSlow);
    if (slow && !troubled) continue;  // that name hides any trouble with the device
    if (troubled && !slow) dependency->probe_requested = true;
    const bool hidden = dependency == &etcd_ && !beat.trouble.empty();  // by that of the device
    if (troubled || hidden || (beat.writes_untested && dependency->symptom().spares_reads)) {
      dependency->works_for.erase(peer);
      continue;
    }
    if (!works_for_a_peer(*dependency)) dependency->works_since = rt::now();
    dependency->works_for[peer] = rt::now();
  }
}

// If nobody fences this node meanwhile, it resumes.
void NodeHealth::note_fence_request() { silent_until_ = rt::now() + 2 * options_.ttl + 1s; }

void NodeHealth::publish() {
  const Trouble now = trouble();
  if (std::exchange(published_, now) != now) {
    set_trouble_gauges(now);
    if (now == Trouble::kNone)
      ETCFS_LOG_INFO("this node is healthy again");
    else
      ETCFS_LOG_WARN("this node is unhealthy; see docs/runbooks/unhealthy-node.md",
                     log::field("cause", trouble_name(now)));
  }
  const bool giving_way = now != Trouble::kNone && gives_way();
  if (!std::exchange(gave_way_, giving_way) && giving_way)
    ETCFS_LOG_WARN("this node sends no heartbeats, so that a healthy node can fence it",
                   log::field("cause", trouble_name(now)));
}

bool NodeHealth::etcd_is_slow() const {
  const Nanos ttl = options_.ttl;
  return answered_ < rt::now() - (ttl - deadline_margin(ttl) - suspension_margin(ttl));
}

Symptom NodeHealth::watch_symptom() const {
  if (unwatched_.empty()) return {};
  const Time overdue = unwatched_.begin()->second + options_.ttl / 2;
  return rt::now() < overdue ? Symptom{} : Symptom{Trouble::kEtcdStalled, overdue};
}

Symptom NodeHealth::etcd_symptom() const {
  return std::ranges::min(etcd_.symptom(), watch_symptom(), {}, &Symptom::since);
}

bool NodeHealth::healthy() const {
  return !etcd_is_slow() && !etcd_symptom() && !device_.symptom();
}

Trouble NodeHealth::trouble() const {
  if (etcd_is_slow()) return Trouble::kEtcdSlow;
  const Symptom device = device_.symptom();
  if (device.since <= rt::now() - std::min(kShortestDeviceTrouble, options_.longest_request / 4))
    return device.trouble;
  return etcd_symptom().trouble;
}

void NodeHealth::describe(meta::Beat& own) const {
  own.trouble = trouble_name(trouble());
  own.writes_untested = device_.sensor && !device_.sensor->probes_writes();
}

bool NodeHealth::shares(std::string_view peer_trouble) const {
  return (peer_trouble.starts_with(etcd_.prefix) && etcd_symptom()) ||
         (peer_trouble.starts_with(device_.prefix) && device_.symptom());
}

// A bad link also delays the peers' heartbeats, so the last one counts for as long as a fence
// takes, with some margin.
bool NodeHealth::works_for_a_peer(const Dependency& dependency) const {
  const Time oldest = rt::now() - (&dependency == &etcd_ ? 5 : 3) * options_.ttl;
  return std::ranges::any_of(dependency.works_for,
                             [&](auto& peer) { return peer.second >= oldest; });
}

// After a common outage, each node has the whole duration to follow the first that recovers.
bool NodeHealth::suffers_alone(const Dependency& dependency, Symptom symptom,
                               Nanos duration) const {
  const Time now = rt::now();
  return works_for_a_peer(dependency) &&
         std::max(symptom.since, dependency.works_since) <= now - duration;
}

bool NodeHealth::has_lost_device() const {
  const Symptom symptom = device_.symptom();
  return symptom.since <= rt::now() - options_.longest_request &&
         suffers_alone(device_, symptom, Nanos{});
}

// Without timely replies, a node cannot know how its peers are. It need not, because only a node
// that gets such replies fences another.
bool NodeHealth::gives_way() const {
  return rt::now() < silent_until_ || etcd_is_away() ||
         (etcd_.untested && works_for_a_peer(etcd_)) ||
         suffers_alone(etcd_, etcd_symptom(), options_.ttl) ||
         suffers_alone(device_, device_.symptom(), options_.longest_request);
}

}  // namespace etcfs::cluster
