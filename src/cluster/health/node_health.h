// NodeHealth decides whether this node is healthy, and whether it gives way
// (docs/architecture/health.md).
//
// A node gives way by sending no heartbeats. Its lease then expires, and another node fences it as
// if it had died, so no decision here affects safety. Heartbeats name their sender's trouble, and a
// node that sees one probes the same dependency. Trouble that all nodes share thus fences nobody.
#pragma once

#include <map>
#include <string_view>

#include "base/ids.h"
#include "cluster/health/sensor.h"
#include "meta/schema/records.h"
#include "rt/rt.h"

namespace etcfs::cluster {

class NodeHealth {
 public:
  struct Options {
    Nanos ttl{};
    Nanos longest_request{};
    HealthSensor* etcd = nullptr;  // either may be null
    HealthSensor* device = nullptr;
  };
  explicit NodeHealth(const Options& options);

  // Nothing here blocks.
  void start();
  // etcd has answered a heartbeat, or the request that replaces it. Starts due probes in `fibers`.
  void note_reply(Time sent, rt::Group& fibers);
  void note_heartbeat(Revision stored);
  void note_watched(Revision revision);  // the watch of the heartbeats has come so far
  void note_peer_heartbeat(const NodeName& peer, const meta::Beat& beat);
  void note_fence_request();
  void publish();  // logs a change, and sets the gauges

  // False from the first symptom on, even if it is too young to report.
  bool healthy() const;
  Trouble trouble() const;
  void describe(meta::Beat& own) const;
  bool shares(std::string_view peer_trouble) const;
  bool watch_lags() const { return static_cast<bool>(watch_symptom()); }
  bool gives_way() const;
  // The device works for a peer, but has not for this node for `longest_request`.
  bool has_lost_device() const;
  Nanos longest_ttl() const { return longest_ttl_; }  // of this node and those that it has heard

 private:
  struct Dependency {
    Symptom symptom() const { return sensor ? sensor->symptom() : Symptom{}; }

    HealthSensor* sensor = nullptr;
    std::string_view prefix;             // of the names of its troubles
    std::map<NodeName, Time> works_for;  // peers, and when their last heartbeat arrived
    Time works_since{};                  // for at least one of them
    bool probe_requested = false;
    bool untested = false;  // no probe has succeeded since it last did not answer for a TTL
    unsigned probes = 0;    // in flight
    Time probed{};          // when the latest one began
  };

  bool etcd_is_slow() const;
  bool etcd_is_away() const { return answered_ < rt::now() - options_.ttl; }
  Symptom watch_symptom() const;
  Symptom etcd_symptom() const;
  bool works_for_a_peer(const Dependency& dependency) const;
  bool suffers_alone(const Dependency& dependency, Symptom symptom, Nanos duration) const;
  static void probe_if_due(Dependency& dependency, unsigned most, rt::Group& fibers);

  const Options options_;
  Nanos longest_ttl_ = options_.ttl;
  Dependency etcd_, device_;
  Time answered_ = Time::max();  // when the last request with a timely reply was sent
  Revision watched_;
  std::map<Revision, Time> unwatched_;  // own heartbeats, and when they were acknowledged
  Time silent_until_{};
  Trouble published_ = Trouble::kNone;
  bool gave_way_ = false;
};

}  // namespace etcfs::cluster
