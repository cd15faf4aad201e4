// Our own life: beats, the lease, leaving. A beat is sent every interval whether or not earlier
// ones have been answered: a lost reply then costs one interval, not a timeout. All carry the
// guard, so a late one changes nothing that matters.
#include "cluster/membership.h"

#include <algorithm>

#include "base/assert.h"
#include "base/log.h"
#include "cluster/membership_impl.h"

namespace etcfs::cluster {

using log::field;

namespace {
constexpr std::chrono::seconds kLeaseTtl{10};
}

meta::Beat Membership::Impl::own_beat() const {
  meta::Beat beat{
      epoch,           host.boot_id,    host.machine_id,
      host.device_dev, host.device_ino, proven_from,
      /*ended=*/false, options.host,    std::chrono::ceil<std::chrono::milliseconds>(options.ttl),
      options.features};
  beat.write_bound = write_bound;
  health.describe(beat);
  return beat;
}

bool Membership::Impl::pause(Nanos duration) {
  return !wake.wait_until(rt::now() + duration, [&] { return stopping || fenced; });
}

void Membership::Impl::start() {
  ETCFS_ASSERT(guard && !group);
  group.emplace(rt::Runtime::current(), "membership");
  health.start();
  while (last_beat == Time{} &&
         !fenced) {  // after resume(): nothing is proven yet, and others count
    group->spawn([this] { beat_once(); });
    wake.wait_until(rt::now() + options.beat_interval / 2,
                    [&] { return last_beat != Time{} || fenced; });
  }
  group->spawn([this] { beat_loop(); });
  group->spawn([this] { observe_loop(); });
  group->spawn([this] { fence_loop(); });
  group->spawn([this] { lease_loop(); });
  group->spawn([this] { examine_loop(); });
  if (options.measure_bound) group->spawn([this] { measure_loop(); });
  // Best effort: without them others' dead records count as live, and wants stand without a lease.
  wake.wait_until(rt::now() + options.ttl,
                  [&] { return stopping || fenced || (loaded && lease != 0); });
}

void Membership::Impl::stop() {
  stopping = true;
  wake.notify_all();
  if (group) group->wait();
  beat_watch.stop();
  epoch_watch.stop();
}

void Membership::Impl::beat_loop() {
  // While none is proven they come more often: whoever lives is heard as soon as etcd is back.
  const auto until_next = [this] {
    const bool missed = rt::now() - last_beat > 2 * options.beat_interval;
    // Each waits up to a TTL, and all that wait are sent at once when etcd returns.
    const Nanos retry =
        std::clamp<Nanos>(options.ttl / 30, options.beat_interval / 5, options.beat_interval);
    return missed ? retry : options.beat_interval;
  };
  while (pause(until_next())) group->spawn([this] { beat_once(); });
}

// A node that gives way sends the same transaction with a compare that fails. It thus learns when
// etcd would acknowledge a heartbeat in time again, and when it has been fenced.
void Membership::Impl::beat_once() {
  health.publish();
  const bool gives_way = health.gives_way();
  meta::Txn txn;
  txn.compares.push_back(guard->compare());
  if (gives_way) txn.compares.push_back({.op = meta::Compare::Op::kLess, .key = keys.beat(node)});
  txn.success.emplace_back(meta::PutOp{keys.beat(node), meta::encode(own_beat()), 0});
  txn.failure.emplace_back(guard->read());
  if (health.watch_lags())
    for (auto* branch : {&txn.success, &txn.failure})
      branch->emplace_back(meta::RangeOp{keys.all("beat"), meta::prefix_end(keys.all("beat"))});
  const Time begin = rt::now();
  const meta::TxnOutcome outcome = kv.txn(txn, begin + options.ttl);
  if (!outcome.done()) return;
  const meta::TxnReply& reply = outcome.reply;
  if (!reply.succeeded && !guard->holds(std::get<meta::RangeReply>(reply.ops.at(0).v)))
    return fence_self();
  if (reply.succeeded) note_beat(begin, rt::now());
  if (stopping || fenced) return;
  if (reply.ops.size() > 1)
    for (const meta::KeyValue& seen : std::get<meta::RangeReply>(reply.ops[1].v).kvs)
      apply_beat(seen, false);
  const bool gave_way = health.gives_way();
  health.note_reply(begin, *group);
  if (reply.succeeded) health.note_heartbeat(reply.revision);
  if (gave_way && !health.gives_way()) group->spawn([this] { beat_once(); });
}

void Membership::Impl::note_beat(Time begin, Time end) {
  if (begin <= last_beat) return;
  // Between two beats etcd may have served nobody from the start of one to the end of the other.
  if (end - last_beat > options.ttl / 2) {
    steady_since = end;
    outage = end - last_beat;
  }
  if (std::exchange(last_beat, begin) == Time{}) wake.notify_all();
}

void Membership::Impl::fence_self() {
  if (fenced || leaving) return;
  fenced = true;
  ETCFS_LOG_WARN("this node was fenced", field("node", node), field("epoch", epoch.v));
  wake.notify_all();
  const rt::NoBlockScope no_block;
  auto fns = std::move(fenced_fns);
  for (auto& fn : fns) fn();
}

void Membership::Impl::learn_epoch(const NodeName& name, Epoch seen) {
  Epoch& known = epochs[name];
  if (seen <= known) return;
  known = seen;
  note_raised(name, seen);
  if (name == node) {
    if (seen > epoch) fence_self();
    return;
  }
  const rt::NoBlockScope no_block;
  for (auto& fn : raised_fns) fn(name, seen);
}

void Membership::Impl::lease_loop() {
  while (true) {
    const Result<void> renewed = renew_lease();
    if (lease != 0) wake.notify_all();
    lease_lost = false;
    wake.wait_until(rt::now() + (renewed ? Nanos(kLeaseTtl) / 3 : Nanos(500ms)),
                    [&] { return stopping || fenced || lease_lost || live_outdated; });
    if (stopping || fenced) return;
  }
}

// Keeps the lease, or grants another and puts live/<me> on it.
Result<void> Membership::Impl::renew_lease() {
  const Time limit = rt::now() + Nanos(kLeaseTtl) / 3;
  const bool outdated = std::exchange(live_outdated, false);
  if (lease != 0) {
    const Result<void> kept = kv.lease_keepalive(lease, limit);
    if (kept && outdated && lease != 0) put_live(limit);
    if (kept || kept.error() != Reason::kNotFound) return kept;
    ETCFS_LOG_WARN("etcd lease expired; requesting a new one", field("node", node));
    lease = 0;
  }
  ETCFS_TRY(lease, kv.lease_grant(kLeaseTtl, limit));
  put_live(limit);
  return {};
}

// One attempt. The peer channel calls advertise() again if the record does not appear.
void Membership::Impl::put_live(Time limit) {
  meta::Live live;
  live.epoch = epoch;
  live.host = options.host;
  live.address = address;
  live.peer_key = peer_key;
  live.version = options.version;
  live.mountpoint = options.mountpoint;
  live.source = options.source;
  live.fence_agent = options.fence_agent;
  if (!live_since) live_since = rt::Runtime::current().wall_now();
  live.started = *live_since;
  meta::Txn txn;
  txn.compares.push_back(guard->compare());
  txn.success.emplace_back(meta::PutOp{keys.live(node), meta::encode(live), lease});
  if (!kv.txn(txn, limit).done()) ETCFS_LOG_DEBUG("live key not put", field("node", node));
}

// Beats go on until the leave has committed, so that a slow one is not taken for a death.
Result<void> Membership::Impl::leave() {
  if (fenced) return Reason::kFenced;
  leaving = true;
  meta::Txn txn;
  txn.compares.push_back(guard->compare());
  txn.success.emplace_back(
      meta::PutOp{keys.epoch(node), meta::encode_epoch(Epoch{epoch.v + 1}), 0});
  txn.success.emplace_back(meta::DeleteOp{keys.beat(node), {}});
  txn.success.emplace_back(meta::DeleteOp{keys.live(node), {}});
  txn.failure.emplace_back(meta::RangeOp{keys.beat(node), {}});
  const Time limit = rt::now() + 4 * options.ttl;
  while (true) {
    meta::TxnOutcome outcome = kv.txn(txn, rt::now() + options.ttl / 2);
    if (outcome.done()) {
      bool left = outcome.reply.succeeded;
      if (!left) {  // an earlier try was applied, if our beat is gone; a fencer leaves it
        const auto* beats = std::get_if<meta::RangeReply>(&outcome.reply.ops.at(0).v);
        left = beats && beats->kvs.empty();
      }
      if (!left) return Reason::kFenced;
      stop();
      if (lease != 0) (void)kv.lease_revoke(lease, rt::now() + options.ttl / 2);
      lease = 0;
      return {};
    }
    if (rt::now() >= limit) {
      leaving = false;
      return outcome.reason;
    }
    rt::sleep_for(50ms);
  }
}

Membership::Membership(meta::Kv& kv, const meta::Keys& keys, NodeName node, HostIdentity host,
                       MembershipOptions options)
    : impl_(
          std::make_unique<Impl>(kv, keys, std::move(node), std::move(host), std::move(options))) {}

// Without stop() this is a crash.
Membership::~Membership() {
  if (impl_->group) impl_->group->kill();
}

Result<Membership::Joined> Membership::join(Time deadline, Epoch after) {
  return impl_->join(deadline, after);
}
void Membership::start() { impl_->start(); }
Result<void> Membership::leave() { return impl_->leave(); }
void Membership::stop() { impl_->stop(); }
Epoch Membership::epoch() const { return impl_->epoch; }
std::int64_t Membership::lease() const { return impl_->lease; }

void Membership::advertise(std::string address, std::string peer_key) {
  impl_->address = std::move(address);
  impl_->peer_key = std::move(peer_key);
  impl_->live_outdated = true;
  impl_->wake.notify_all();
}

void Membership::lease_gone(std::int64_t lease) {
  if (lease == 0 || lease != impl_->lease) return;
  ETCFS_LOG_WARN("etcd lease expired; requesting a new one", field("node", impl_->node));
  impl_->lease = 0;
  impl_->lease_lost = true;
  impl_->wake.notify_all();
}
Time Membership::deadline() const { return impl_->last_beat + impl_->options.ttl - impl_->margin; }

Nanos Membership::ttl() const { return impl_->options.ttl; }
const NodeHealth& Membership::health() const { return impl_->health; }
bool Membership::healthy() const { return impl_->health.healthy(); }

bool Membership::is_current(const NodeName& node, Epoch epoch) const {
  const auto it = impl_->epochs.find(node);
  return it == impl_->epochs.end() || epoch >= it->second;
}

std::map<NodeName, Epoch> Membership::members() const {
  std::map<NodeName, Epoch> out;
  for (const auto& [name, peer] : impl_->peers)
    if (is_current(name, peer.epoch)) out.emplace(name, peer.epoch);
  if (impl_->epoch.v != 0 && !impl_->fenced) out.emplace(impl_->node, impl_->epoch);
  return out;
}

bool Membership::awaits_rejoin(Nanos within) const {
  return std::ranges::any_of(impl_->peers, [&](const auto& peer) {
    return !is_current(peer.first, peer.second.epoch) && rt::now() - peer.second.seen < within;
  });
}

void Membership::on_epoch_raised(std::function<void(const NodeName&, Epoch)> fn) {
  impl_->raised_fns.push_back(std::move(fn));
}
void Membership::on_fenced(std::function<void()> fn) {
  if (impl_->fenced) return fn();
  impl_->fenced_fns.push_back(std::move(fn));
}

}  // namespace etcfs::cluster
