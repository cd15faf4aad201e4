// The state of Membership, shared by its parts: membership.cc (beats, lease, leave),
// membership_join.cc, membership_peers.cc (watching and fencing others) and membership_ended.cc.
#pragma once

#include <set>

#include "cluster/fencing/unproven_epochs.h"
#include "cluster/health/node_health.h"
#include "cluster/margin.h"
#include "cluster/membership.h"
#include "meta/recovering_watch.h"

namespace etcfs::cluster {

struct Membership::Impl {
  // What beat/<node> says, and when by our own clock we saw it move last.
  struct Peer {
    Epoch epoch;
    Revision beat;
    Time seen{};
    Nanos ttl{};  // its own
    std::string trouble;
  };
  // Of epochs that are over.
  struct Past {
    std::vector<std::pair<Epoch, Time>>
        raised;  // to which epoch, and when we learnt of it; ascending
    std::vector<std::pair<Epoch, Time>> shut_out;  // likewise, below which the device refuses them
    std::vector<std::pair<Epoch, Epoch>> ended;  // [first, second): their device writes have ended
    Epoch examined_below;                        // `unproven` is complete below it
    std::map<Epoch, UnprovenEpoch> unproven;
    std::set<Epoch> explained;
  };
  // What stands in etcd under our own name before we join.
  struct Standing {
    Epoch epoch;  // 0: none yet
    std::optional<meta::Beat> beat;
    Revision epoch_revision, beat_revision;
    bool barred = false;
    bool fence_intent = false;
    bool others = false;  // another node has a beat
    Time asked{}, answered{};
    bool rebooted = false;  // the beat is from another boot of this machine, or of a clone
  };

  Impl(meta::Kv& kv_in, const meta::Keys& keys_in, NodeName node_in, HostIdentity host_in,
       MembershipOptions options_in)
      : kv(kv_in),
        keys(keys_in),
        node(std::move(node_in)),
        host(std::move(host_in)),
        options(std::move(options_in)),
        margin(deadline_margin(options.ttl)) {}

  // membership_join.cc; all block
  Result<Joined> join(Time limit, Epoch after);
  Result<Joined> resume(Epoch mine, Time limit);
  Result<Standing> look(Time limit);
  bool provably_gone(const meta::Beat& beat) const;
  bool requests_expired(const Standing& standing, Nanos silence) const;
  bool has_rebooted(const meta::Beat& beat) const;
  void record_previous_host(const Standing& standing, meta::Txn& txn) const;
  enum class Taken { kYes, kNo, kUnsure };
  Taken take(const Standing& standing, Joined& joined, Reason& why);

  // membership.cc
  void start();          // blocks
  void stop();           // blocks
  Result<void> leave();  // blocks
  void beat_loop();      // fibers
  void beat_once();
  void lease_loop();
  Result<void> renew_lease();  // blocks
  void put_live(Time limit);   // blocks
  bool pause(Nanos duration);  // blocks; false: stopping or fenced
  void note_beat(Time begin, Time end);
  void fence_self();  // another node has raised our epoch
  void learn_epoch(const NodeName& name, Epoch seen);
  meta::Beat own_beat() const;

  // membership_ended.cc
  void note_raised(const NodeName& name, Epoch now);
  void note_ended(const NodeName& name, const meta::Beat& beat);
  void note_ended(const NodeName& name, Epoch from, Epoch to);
  void notify_ended(const NodeName& name);
  bool awaits_proof(const UnprovenEpoch& dead) const;
  void measure_loop();  // fibers
  void examine_loop();
  Result<bool> examine();  // blocks; true if an epoch awaits a proof

  // membership_peers.cc
  void observe_loop();  // fibers
  void fence_loop();
  Result<void> load_peers();  // blocks; also starts the watches
  meta::RecoveringWatch watch(std::string_view kind, void (Impl::*apply)(const meta::WatchEvent&));
  void epoch_changed(const meta::WatchEvent& event);
  void beat_changed(const meta::WatchEvent& event);
  void apply_beat(const meta::KeyValue& kv, bool deleted);
  void note_fence_request(const meta::KeyValue& put);
  void apply_epoch(const meta::KeyValue& kv);
  std::optional<NodeName> silent_peer() const;
  void fence(const NodeName& name);  // blocks

  // set once
  meta::Kv& kv;
  const meta::Keys& keys;
  const NodeName node;
  const HostIdentity host;
  const MembershipOptions options;
  const Nanos margin;
  std::optional<meta::Guard> guard;  // from join on
  std::vector<std::function<void(const NodeName&, Epoch)>> raised_fns;
  std::vector<std::function<void(const NodeName&)>> ended_fns;
  std::vector<std::function<void()>> fenced_fns;

  Epoch epoch, proven_from;  // see Beat
  std::int64_t lease = 0;
  bool lease_lost = false;
  std::string address, peer_key;  // see advertise()
  bool live_outdated = false;
  std::optional<WallTime> live_since;
  // Own proven beats: start of the last one, and since when none was more than TTL/2 after another.
  Time last_beat{}, steady_since{};
  Nanos outage{0};  // what came before that: so long etcd may have served nobody
  NodeHealth health{{options.ttl, options.longest_request, options.etcd, options.device}};
  bool fenced = false, leaving = false, stopping = false;
  std::map<NodeName, Peer> peers;  // whose beat stands, without us
  std::map<NodeName, Epoch> epochs, barred;
  std::map<NodeName, Time> fence_requests;  // when `etcfsctl fence` last asked for each peer
  std::map<NodeName, Past> pasts;
  bool loaded = false, examination_wanted = false;
  meta::WriteBound write_bound = options.write_bound;
  meta::RecoveringWatch epoch_watch = watch("epoch", &Impl::epoch_changed);
  meta::RecoveringWatch beat_watch = watch("beat", &Impl::beat_changed);
  rt::Condition wake;  // stopping, fenced, loaded, a stale watch
  std::optional<rt::Group> group;
};

}  // namespace etcfs::cluster
