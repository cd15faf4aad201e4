#include "fs/advisory/tenures.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "base/counted_scope.h"
#include "base/log.h"
#include "fs/advisory/lock_op.h"
#include "meta/recovering_watch.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kTableTimeout = 2s, kTableRetry = 20ms;
constexpr Nanos kTablePoll = 50ms;  // how often a wait looks for a fence or a shutdown
// Fractions of the TTL. A request renews a client's lease for about 0.3 TTL.
constexpr int kPingsPerTtl = 20, kTableReadsPerTtl = 6, kCallTimeoutsPerTtl = 4;

}  // namespace

void Tenures::start() {
  if (d_.generation == 0) return;
  reads_wanted_ = 1;
  follow_in_background();
}

void Tenures::stop() {
  if (running())
    for (const auto& [id, part] : parts_)
      if (part.registered) leave(id);
  stopping_ = true;
  changed_.notify_all();
}

Result<void> Tenures::may_wait() const {
  if (d_.stream.fenced()) return Reason::kFenced;
  if (d_.lifecycle.closed()) return Reason::kShutdown;
  return {};
}

bool Tenures::alive(const peer::PeerId& peer) const {
  if (peer.node == d_.guard.node()) return peer.epoch == d_.guard.epoch();
  return d_.membership.is_current(peer.node, peer.epoch);
}

std::string Tenures::key_of(const Id& id, const peer::PeerId& member) const {
  return meta::tenure_key(d_.keys, {id, member.node, member.epoch});
}

bool Tenures::is_open(const Id& id) const {
  const auto found = table_.find(id);
  return found != table_.end() && found->second.open;
}

StepNo Tenures::put_if_open(const Id& id, const peer::PeerId& member, const meta::Tenure& value) {
  const meta::Txn put{.compares = {{.target = meta::Compare::Target::kValue,
                                    .key = key_of(id, master_of(id)),
                                    .value = meta::encode(meta::Tenure{.open = true})}},
                      .success = {meta::PutOp{key_of(id, member), meta::encode(value)}}};
  return d_.stream.append({.conditional = {std::make_shared<meta::Txn>(put)}});
}

std::optional<Tenures::Id> Tenures::open() {
  if (!own_ && running() && d_.membership.healthy()) {
    own_ = Id{d_.guard.node(), d_.guard.epoch(), (d_.generation << 32) + ++opened_};
    const std::string record = meta::encode(meta::Tenure{.open = true});
    d_.stream.append({.mutations = {{key_of(*own_, self()), record}}});
    add_part(*own_, {State::kActive, true});
  }
  return serving() ? own_ : std::nullopt;
}

bool Tenures::serving() {
  if (!own_ || !running() || !joined(*own_)) return false;
  Time until = d_.membership.deadline();
  for (const auto& [client, lease] : leases_) until = std::min(until, lease);
  if (rt::now() < until) return true;
  ETCFS_LOG_INFO("moving advisory locks to etcd: a node that shares them has stopped responding");
  end(*own_);
  return false;
}

bool Tenures::admit(const peer::Request& request, std::uint64_t tenure) {
  if (!own_ || own_->number != tenure || !joined(*own_) || rt::now() >= request.valid_until)
    return false;
  Time& lease = leases_.try_emplace(request.sender, request.valid_until).first->second;
  lease = std::max(lease, request.valid_until);
  return serving();
}

bool Tenures::join(const Id& id) {
  if (!parts_.contains(id)) {
    const bool possible = d_.channel.enabled() && id.node != d_.guard.node() &&
                          alive(master_of(id)) && d_.membership.healthy() &&
                          !slow_masters_.avoids(master_of(id), rt::now());
    if (!possible || !refresh() || !is_open(id)) return false;
    if (!parts_.contains(id)) add_part(id, {});
  }
  const auto joining = [&] {
    return parts_.contains(id) && parts_.at(id).state == State::kJoining;
  };
  while (joining() && may_wait()) changed_.wait_until(rt::now() + kTablePoll);
  return joined(id);
}

bool Tenures::joined(const Id& id) const {
  const auto found = parts_.find(id);
  return found != parts_.end() && found->second.state == State::kActive;
}

meta::LockReply Tenures::call(const peer::PeerId& peer, const meta::LockCall& call) {
  if (d_.memory) d_.memory->commit();  // a successor must know what the peer is told
  const peer::Reply reply = d_.channel.call(peer, peer::Service::kAdvisoryLocks, meta::encode(call),
                                            rt::now() + d_.membership.ttl() / kCallTimeoutsPerTtl);
  if (reply.delivery != peer::Delivery::kReplied) return {};
  return meta::decode_lock_reply(reply.payload).value_or({});
}

void Tenures::end(const Id& id, Ino wanted) {
  if (!running() || !joined(id)) return;
  parts_.at(id).state = State::kEnding;
  put_if_open(id, master_of(id), {.wanted = wanted});
  changed_.notify_all();
}

Result<std::vector<peer::PeerId>> Tenures::await_end(const Id& id, Ino wanted) {
  const CountedScope waiter(waiters_);
  end(id, wanted);
  ETCFS_CHECK(refresh());
  if (is_open(id)) {  // even if the master is dead: a client may be about to register
    ETCFS_CHECK(d_.stream.wait_committed(put_if_open(id, master_of(id), {.wanted = wanted})));
    ETCFS_CHECK(refresh());
  }
  for (;;) {
    ETCFS_CHECK(may_wait());
    const auto found = table_.find(id);
    if (found == table_.end()) return std::vector<peer::PeerId>{};
    const std::vector<peer::PeerId>& members = found->second.members;
    if (std::ranges::none_of(members, [this](const auto& member) { return alive(member); }))
      return members;
    changed_.wait_until(rt::now() + kTablePoll);
  }
}

void Tenures::on_epoch_raised() {
  for (const auto& [id, part] : parts_)
    if (!alive(master_of(id))) end(id);
  for (const auto& [client, lease] : leases_)
    if (!alive(client)) end(*own_);
  changed_.notify_all();
}

void Tenures::on_lost(const peer::PeerId& peer) {
  for (const auto& [id, part] : parts_)
    if (master_of(id) == peer || (is_own(id) && leases_.contains(peer))) end(id);
}

void Tenures::add_part(const Id& id, Part part) {
  parts_[id] = part;
  d_.lifecycle.spawn([this, id] { attend(id); });
  stale_ = true;
  follow_in_background();
}

// One fiber for each tenure of which this node is a member.
void Tenures::attend(const Id& id) {
  Part& part = parts_.at(id);
  if (part.state == State::kJoining) {
    part.state = enrol(id, part) ? State::kActive : State::kEnding;
    changed_.notify_all();
  }
  const Nanos interval = is_own(id) ? kCourtesy : d_.membership.ttl() / kPingsPerTtl;
  const auto over = [&] { return part.state == State::kEnding || !running(); };
  while (!changed_.wait_until(rt::now() + interval, over)) {
    const bool healthy = is_own(id) ? serving() && lists_.maintain() : ping(id);
    // A sick member leaves while it can still commit. Otherwise all lists could wait for its fence.
    if (!healthy || !d_.membership.healthy()) end(id);
  }
  if (part.registered) {
    if (!running() || !lists_.store(id) || !running()) return;
    leave(id);
    part.registered = false;
    if (!d_.stream.sync()) return;
  }
  if (is_own(id)) {
    own_.reset();
    leases_.clear();
  }
  parts_.erase(id);
  changed_.notify_all();
}

bool Tenures::ping(const Id& id) {
  const meta::LockCall ping{.kind = meta::LockCall::Kind::kPing, .tenure = id.number};
  const Time began = rt::now();
  const bool done = call(master_of(id), ping).status == meta::LockReply::Status::kDone;
  return !slow_masters_.note_request(master_of(id), began, rt::now()) && done;
}

// The ping comes first, so that the master watches the lease of every registered client.
bool Tenures::enrol(const Id& id, Part& part) {
  if (!ping(id) || !running()) return false;
  part.registered = true;
  // A tenure never opens again, so one that is open afterwards has taken the record.
  return d_.stream.wait_committed(put_if_open(id, self(), {})) && refresh() && is_open(id);
}

// No key names a tenure whose master has stored its lists, so no record is needed any more. A
// shutdown can interrupt a delegation, though, and leave the tenure in that key.
void Tenures::leave(const Id& id) {
  const auto erase = [&](const peer::PeerId& member) {
    d_.stream.append({.mutations = {{key_of(id, member), std::nullopt}}});
  };
  erase(self());
  if (is_own(id) && !d_.lifecycle.closed())
    for (const auto& [client, lease] : leases_) erase(client);
}

Result<void> Tenures::refresh() {
  const std::uint64_t needed = reads_wanted_ = reads_started_ + 1;
  follow_in_background();
  while (reads_done_ < needed) {
    ETCFS_CHECK(may_wait());
    changed_.wait_until(rt::now() + kTablePoll);
  }
  return may_wait();
}

void Tenures::follow_in_background() {
  changed_.notify_all();
  if (running() && !std::exchange(following_, true)) d_.lifecycle.spawn([this] { follow(); });
}

// The watch only prompts a read, and the periodic read makes up for a lost event.
void Tenures::follow() {
  const auto prompt = [this] {
    stale_ = true;
    changed_.notify_all();
  };
  const auto on_batch = [&](const meta::WatchBatch& batch) {
    for (const meta::WatchEvent& event : batch.events) note_record(event.kv);
    if (!batch.events.empty()) prompt();
  };
  const std::string prefix = meta::tenure_prefix(d_.keys);
  meta::RecoveringWatch watch(d_.kv, prefix, meta::prefix_end(prefix), on_batch, prompt);
  const auto involved = [this] { return !parts_.empty() || waiters_ > 0; };
  while (running() && (involved() || reads_wanted_ > reads_done_)) {
    if (involved()) (void)watch.ensure(rt::now() + kTableTimeout);
    stale_ = false;
    if (!read_table()) {
      rt::sleep_for(kTableRetry);
      continue;
    }
    changed_.wait_until(rt::now() + d_.membership.ttl() / kTableReadsPerTtl,
                        [this] { return stale_ || reads_wanted_ > reads_done_ || !running(); });
  }
  following_ = false;
}

bool Tenures::read_table() {
  const std::uint64_t number = ++reads_started_;
  const Time started = rt::now();
  const std::string prefix = meta::tenure_prefix(d_.keys);
  const auto reply =
      d_.kv.range({.key = prefix, .end = meta::prefix_end(prefix)}, {}, started + kTableTimeout);
  if (!reply || !running()) return false;
  const std::string open = meta::encode(meta::Tenure{.open = true});
  table_.clear();
  for (const meta::KeyValue& record : reply->kvs) {
    const auto key = meta::parse_tenure_key(d_.keys, record.key);
    if (!key) continue;
    Records& records = table_[key->tenure];
    records.members.push_back({key->node, key->epoch});
    if (!key->of_master()) continue;
    records.open = record.value == open;
    if (parts_.contains(key->tenure)) note_record(record);
  }
  last_read_ = {started, reply->revision};
  react_to_table(/*first=*/std::exchange(reads_done_, number) == 0);
  changed_.notify_all();
  return true;
}

void Tenures::note_record(const meta::KeyValue& record) {
  const Ino wanted = meta::decode_tenure(record.value).value_or({}).wanted;
  if (wanted != Ino{}) lists_.wanted(wanted);
}

void Tenures::react_to_table(bool first) {
  // A read may be older than the record of this node's own tenure.
  for (auto& [id, part] : parts_)
    if (part.state == State::kActive && !is_open(id) && (!is_own(id) || table_.contains(id)))
      part.state = State::kEnding;
  // A node has a part only after its rejoin has used the records of its last epoch.
  const bool tidy = !parts_.empty() && !std::exchange(tidied_, true);
  for (const auto& [id, records] : table_)
    for (const peer::PeerId& member : records.members) {
      if (member == self() && first && !is_own(id)) {  // the predecessor's
        add_part(id, {State::kActive, true});
        end(id);
      } else if (tidy && member.node == d_.guard.node() && !alive(member)) {
        d_.stream.append({.mutations = {{key_of(id, member), std::nullopt}}});
      }
    }
}

}  // namespace etcfs::fs
