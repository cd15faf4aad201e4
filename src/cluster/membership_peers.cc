// Watching the others and fencing the dead (design section 9, "Fencing"). A peer is silent when by
// our own clock a TTL (its own or ours, the longer one) has passed since its beat moved last, and
// in that time our own proven beats were never more than TTL/2 apart: after a common outage nobody
// fences. The fence compares epoch and mod_revision of the beat, so late watches and late
// duplicates only make it fail; the failure branch then tells what is true. A fencer raises the
// epoch and leaves the beat: it names an older epoch from then on, which nobody fences again, and
// says where that epoch ran, for the proof that its writes have ended. Where this node has a fence
// agent, an intent to end those writes goes with it (FenceService): so there is no moment at which
// the name could come back and then be hit.
#include <algorithm>

#include "base/log.h"
#include "cluster/membership_impl.h"
#include "meta/schema/barred_epoch.h"

namespace etcfs::cluster {

using log::field;
using meta::Compare;

void Membership::Impl::observe_loop() {
  while (!stopping && !fenced) {
    beat_watch.stop();
    epoch_watch.stop();
    if (!load_peers()) {
      if (!pause(200ms)) return;
      continue;
    }
    loaded = true;
    wake.notify_all();
    wake.wait([&] { return stopping || fenced || epoch_watch.stale() || beat_watch.stale(); });
  }
}

Result<void> Membership::Impl::load_peers() {
  const std::string beats = keys.all("beat"), raises = keys.all("epoch");
  meta::Txn txn;
  txn.success.emplace_back(meta::RangeOp{raises, meta::prefix_end(raises)});
  txn.success.emplace_back(meta::RangeOp{beats, meta::prefix_end(beats)});
  const Time limit = rt::now() + options.ttl;
  meta::TxnOutcome outcome = kv.txn(txn, limit);
  if (!outcome.done()) return outcome.reason;
  const auto* epoch_reply = std::get_if<meta::RangeReply>(&outcome.reply.ops.at(0).v);
  const auto* beat_reply = std::get_if<meta::RangeReply>(&outcome.reply.ops.at(1).v);
  if (!epoch_reply || !beat_reply) return Reason::kCorrupt;
  for (const meta::KeyValue& kv_seen : epoch_reply->kvs) apply_epoch(kv_seen);
  std::map<NodeName, Peer> before = std::move(peers);
  peers.clear();
  for (const meta::KeyValue& seen : beat_reply->kvs) {
    apply_beat(seen, false);
    const auto name = keys.parse_node("beat", seen.key);
    if (!name) continue;
    const auto now_there = peers.find(*name);
    const auto was = before.find(*name);
    if (now_there != peers.end() && was != before.end() && was->second.beat == seen.mod_revision)
      now_there->second.seen = was->second.seen;
  }
  ETCFS_CHECK(epoch_watch.resume_after(outcome.reply.revision, limit));
  ETCFS_CHECK(beat_watch.resume_after(outcome.reply.revision, limit));
  health.note_watched(outcome.reply.revision);
  return {};
}

meta::RecoveringWatch Membership::Impl::watch(std::string_view kind,
                                              void (Impl::*apply)(const meta::WatchEvent&)) {
  const auto on_batch = [this, apply](const meta::WatchBatch& batch) {
    for (const meta::WatchEvent& event : batch.events) (this->*apply)(event);
  };
  const std::string prefix = keys.all(kind);
  return {kv, prefix, meta::prefix_end(prefix), on_batch, [this] { wake.notify_all(); }};
}

void Membership::Impl::epoch_changed(const meta::WatchEvent& event) {
  if (event.type != meta::WatchEvent::Type::kPut) return;
  note_fence_request(event.kv);
  apply_epoch(event.kv);
}

void Membership::Impl::beat_changed(const meta::WatchEvent& event) {
  health.note_watched(event.kv.mod_revision);
  apply_beat(event.kv, event.type == meta::WatchEvent::Type::kDelete);
}

void Membership::Impl::apply_epoch(const meta::KeyValue& seen) {
  const auto name = keys.parse_node("epoch", seen.key);
  const Result<Epoch> value = meta::decode_epoch(seen.value);
  if (name && meta::is_barred(seen.value)) barred[*name] = *value;
  if (name && value) return learn_epoch(*name, *value);
  ETCFS_LOG_WARN("an epoch record does not decode; run etcfsctl check", field("key", seen.key));
}

// `etcfsctl fence` puts the unchanged epoch. If nobody then fences this node, it resumes.
void Membership::Impl::note_fence_request(const meta::KeyValue& put) {
  if (const auto peer = peers.find(keys.parse_node("epoch", put.key).value_or(""));
      peer != peers.end() && put.mod_revision > peer->second.beat &&
      put.value == meta::encode_epoch(peer->second.epoch))
    fence_requests[peer->first] = rt::now();
  if (put.key != keys.epoch(node) || put.value != meta::encode_epoch(epoch)) return;
  health.note_fence_request();
  ETCFS_LOG_WARN("an operator is fencing this node: it sends no heartbeats", field("node", node));
}

void Membership::Impl::apply_beat(const meta::KeyValue& seen, bool deleted) {
  const auto name = keys.parse_node("beat", seen.key);
  if (!name || *name == node) return;
  const auto known = peers.find(*name);
  if (known != peers.end() && known->second.beat >= seen.mod_revision) return;  // a read was faster
  if (deleted) {
    peers.erase(*name);
    return;
  }
  const Result<meta::Beat> beat = meta::decode_beat(seen.value);
  if (!beat) {
    ETCFS_LOG_WARN("a heartbeat record does not decode; run etcfsctl check",
                   field("key", seen.key));
    return;
  }
  if (known != peers.end() && !beat->ended) health.note_peer_heartbeat(*name, *beat);
  peers[*name] = {beat->epoch, seen.mod_revision, rt::now(), beat->ttl, beat->trouble};
  note_ended(*name, *beat);
}

void Membership::Impl::fence_loop() {
  while (pause(options.ttl / 15)) {
    while (!stopping && !fenced && !leaving) {
      const auto silent = silent_peer();
      if (!silent) break;
      const Time before = rt::now();
      if (!options.device_answers() || rt::now() - before > options.ttl / 2) {
        steady_since = rt::now();  // the others could not beat either
        outage = options.ttl;
        break;
      }
      if (silent_peer() != silent) continue;
      fence(*silent);
      if (rt::now() - before < 10ms && !pause(10ms)) return;
    }
  }
}

std::optional<NodeName> Membership::Impl::silent_peer() const {
  const Time now = rt::now();
  if (now - last_beat > options.ttl / 2) return std::nullopt;
  // After an outage of etcd those who live are heard long before that: they beat five times as
  // often. After a long one, and where the TTL is short, connections may take a while to come back.
  const Nanos longest = options.ttl * 4 / 5;
  const Nanos heard_again = outage < options.ttl
                                ? std::max<Nanos>(options.ttl / 2, std::min<Nanos>(longest, 1500ms))
                                : longest;
  for (const auto& [name, peer] : peers) {
    const auto known = epochs.find(name);
    if (known != epochs.end() && peer.epoch < known->second) continue;  // fenced already
    const Nanos ttl = std::max(options.ttl, peer.ttl);  // it may have been started with another one
    // The peer resumes its heartbeats once it learns that this node has the same trouble.
    if (health.shares(peer.trouble) && now - peer.seen < 2 * ttl) continue;
    if (now - peer.seen >= ttl && now - steady_since >= heard_again) return name;
  }
  return std::nullopt;
}

void Membership::Impl::fence(const NodeName& name) {
  const Peer peer = peers.at(name);
  meta::Txn txn;
  Compare same_epoch, same_beat;
  same_epoch.target = Compare::Target::kValue;
  same_epoch.key = keys.epoch(name);
  same_epoch.value = meta::encode_epoch(peer.epoch, barred[name] == peer.epoch);
  same_beat.key = keys.beat(name);
  same_beat.number = peer.beat.v;
  txn.compares = {guard->compare(), std::move(same_epoch), std::move(same_beat)};
  txn.success.emplace_back(
      meta::PutOp{keys.epoch(name), meta::encode_epoch(Epoch{peer.epoch.v + 1}), 0});
  if (!options.fence_agent.empty()) {
    meta::Fence intent;
    intent.epoch = peer.epoch;
    txn.success.emplace_back(meta::PutOp{keys.fence(name), meta::encode(intent), 0});
  }
  txn.failure.emplace_back(meta::RangeOp{keys.epoch(node), {}});
  txn.failure.emplace_back(meta::RangeOp{keys.epoch(name), {}});
  txn.failure.emplace_back(meta::RangeOp{keys.beat(name), {}});
  meta::TxnOutcome outcome = kv.txn(txn, rt::now() + options.ttl / 2);
  if (!outcome.done()) return;  // if it was applied, the next try learns so
  if (outcome.reply.succeeded) {
    const auto request = fence_requests.extract(name);
    const bool requested =
        barred[name] == peer.epoch || (request && request.mapped() > peer.seen - options.ttl);
    const std::string cause = requested ? "etcfsctl fence" : peer.trouble;
    ETCFS_LOG_WARN("fenced a silent node: it sent no heartbeat for one TTL; check its host and log",
                   field("node", name), field("epoch", peer.epoch.v), field("by", node),
                   field("cause", cause.empty() ? "unknown" : cause));
    return learn_epoch(name, Epoch{peer.epoch.v + 1});
  }
  for (std::size_t i = 0; i < 2; ++i)
    if (const auto* r = std::get_if<meta::RangeReply>(&outcome.reply.ops.at(i).v))
      for (const meta::KeyValue& seen : r->kvs) apply_epoch(seen);
  const auto* beats = std::get_if<meta::RangeReply>(&outcome.reply.ops.at(2).v);
  if (!beats) return;
  const auto known = peers.find(name);
  if (beats->kvs.empty()) {
    if (known != peers.end()) peers.erase(known);
  } else if (known != peers.end() && known->second.beat == beats->kvs[0].mod_revision) {
    known->second.seen = rt::now();  // its epoch moved, not its beat: do not ask again at once
  } else {
    apply_beat(beats->kvs[0], false);
  }
}

}  // namespace etcfs::cluster
