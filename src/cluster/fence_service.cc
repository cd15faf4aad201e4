// What stands in etcd is the state, and each step is one transaction:
//
//   epoch/<n> raised; fence/<n> {epoch}         by the fencer, or later by a survivor that has an
//   agent fence/<n> {epoch, worker}                   a claim: void when the worker's epoch is over
//     the agent runs
//   beat/<n> {…, ended}; fence/<n> deleted      done: a proof that stands until the name comes back
//   … fence/<n> {epoch, failed + 1}               … or failed: anybody's turn, after a pause
//   arena/<…> {no owner}                        by whoever sees the proof
//
// A lost reply is answered by looking again: every transaction compares the revision of the record
// it changes.
#include "cluster/fence_service.h"

#include <algorithm>
#include <map>
#include <optional>
#include <set>

#include "base/log.h"
#include "cluster/fence_records.h"
#include "cluster/fencing/earlier_epochs.h"
#include "rt/rt.h"

namespace etcfs::cluster {

using log::field;

namespace {
constexpr Nanos kTxnDeadline = 2s;
constexpr Nanos kLook = 500ms;    // while there is something to do
constexpr Nanos kIdleLook = 60s;  // else whoever raises an epoch wakes us
constexpr Nanos kArenasDeadline = 20s;
constexpr Nanos kAgentPatience = 10s;  // of a writer that needs the arenas of the fenced node
constexpr Nanos kRestart = 1s;  // in which a node that has fenced itself frees its earlier arenas
constexpr Nanos kOthersFirst =
    2s;  // who has ended the writes frees the arenas, too; at most so much later we do
}  // namespace

struct FenceService::Impl {
  struct Intent {
    meta::Fence fence;
    Revision mod;
  };
  struct Dead {  // a beat of an epoch that is over
    meta::Beat beat;
    Revision mod;
    Epoch now;  // epoch/<node>
  };
  struct Seen {
    Revision mod;
    Time since{};
  };

  void run();   // fiber
  bool look();  // blocks; true: look again soon
  void update_earlier(EarlierEpochs::Records records, const meta::RangeReply& hosts);
  void consider(const NodeName& node, const Intent& intent);
  void put_intent(const NodeName& node, const Dead& dead);  // blocks
  void work(const NodeName& node, Intent intent);           // fiber
  std::optional<Dead> claim(const NodeName& node, Intent& intent);
  void conclude(const NodeName& node, const Intent& intent, const Dead& dead, bool done);
  void give_space_back(const NodeName& node, const meta::Beat& beat);  // blocks
  Nanos pause_after(const meta::Fence& fence) const;
  bool over() const { return stopping || fenced; }
  meta::Compare unchanged(std::string key, Revision mod) const {
    meta::Compare c;
    c.key = std::move(key);
    c.number = mod.v;
    return c;
  }

  meta::Kv& kv;
  const meta::Keys& keys;
  const meta::Guard& guard;
  Membership& membership;
  FenceAgent* const agent;
  const FenceOptions options;
  EarlierEpochs earlier{kv, keys, membership, agent, options.grace};
  bool earlier_working = false;
  Time agent_awaited_until{};
  bool poked = true, stopping = false, fenced = false;
  std::map<NodeName, Seen> seen;         // intents, and since when they stand so
  std::set<NodeName> working;            // a fiber of ours deals with it
  std::map<NodeName, Revision> cleaned;  // the proofs whose arenas are free
  rt::Condition wake;
  std::optional<rt::Group> group;
};

void FenceService::Impl::run() {
  Time next = rt::now();
  while (true) {
    wake.wait_until(next, [&] { return poked || over(); });
    if (over()) return;
    poked = false;
    const bool busy = look();
    if (!busy && !poked) agent_awaited_until = std::min(agent_awaited_until, rt::now() + kRestart);
    next = rt::now() + (busy ? kLook : kIdleLook);
  }
}

bool FenceService::Impl::look() {
  const std::string epochs = keys.all("epoch"), beats = keys.all("beat"),
                    fences = keys.all("fence");
  meta::Txn read;
  for (const std::string& prefix : {epochs, beats, fences, keys.all("host")})
    read.success.emplace_back(meta::RangeOp{prefix, meta::prefix_end(prefix)});
  const meta::TxnOutcome outcome = kv.txn(read, rt::now() + kTxnDeadline);
  if (!outcome.done() || outcome.reply.ops.size() != 4) return true;
  const auto found = [&](std::size_t i, const char* kind, auto&& fn) {
    if (const auto* reply = std::get_if<meta::RangeReply>(&outcome.reply.ops[i].v))
      for (const meta::KeyValue& item : reply->kvs)
        if (const auto node = keys.parse_node(kind, item.key)) fn(*node, item);
  };
  EarlierEpochs::Records records;
  found(0, "epoch", [&](const NodeName& node, const meta::KeyValue& item) {
    records.current[node] = meta::decode_epoch(item.value).value_or({});
  });
  std::map<NodeName, Intent> intents;
  found(2, "fence", [&](const NodeName& node, const meta::KeyValue& item) {
    if (auto fence = meta::decode_fence(item.value); fence && node != guard.node())
      intents[node] = {std::move(*fence), item.mod_revision};
  });
  std::erase_if(seen, [&](const auto& s) { return !intents.contains(s.first); });
  found(1, "beat", [&](const NodeName& node, const meta::KeyValue& item) {
    const auto beat = meta::decode_beat(item.value);
    records.heartbeats[node] = beat ? beat->epoch : Epoch{};
    const Epoch current = records.current.contains(node) ? records.current.at(node) : Epoch{};
    if (!beat || node == guard.node() || beat->epoch >= current || working.contains(node)) return;
    if (beat->ended ? cleaned[node] == item.mod_revision : !agent || intents.contains(node)) return;
    working.insert(node);
    group->spawn([this, node, dead = Dead{*beat, item.mod_revision, current}] {
      if (!dead.beat.ended) {
        put_intent(node, dead);
      } else {
        rt::sleep_for(Nanos(static_cast<std::int64_t>(rt::Runtime::current().random_below(
            static_cast<std::uint64_t>(Nanos(kOthersFirst).count())))));
        give_space_back(node, dead.beat);
        cleaned[node] = dead.mod;
      }
      working.erase(node);
    });
  });
  if (const auto* hosts = std::get_if<meta::RangeReply>(&outcome.reply.ops[3].v))
    update_earlier(std::move(records), *hosts);
  const bool reboots = !earlier.returning().empty();  // another node may finish them first
  if (!agent) return reboots;
  for (const auto& [node, intent] : intents) consider(node, intent);
  return reboots || !intents.empty() || !working.empty();
}

void FenceService::Impl::update_earlier(EarlierEpochs::Records records, const meta::RangeReply& hosts) {
  const HostRecords host_records(kv, keys);
  for (const meta::KeyValue& item : hosts.kvs)
    if (auto reboot = host_records.parse_reboot(item)) records.reboots.push_back(*reboot);
  earlier.update(std::move(records));
  if (!earlier.has_work() || std::exchange(earlier_working, true)) return;
  group->spawn([this] {
    for (; earlier.has_work() && !over(); rt::sleep_for(kLook / 2)) earlier.work();
    earlier_working = false;
  });
}

Nanos FenceService::Impl::pause_after(const meta::Fence& fence) const {
  if (fence.failed == 0) return {};
  Nanos pause = options.first_pause;
  for (std::uint32_t n = 1; n < fence.failed && pause < options.last_pause; ++n) pause *= 2;
  pause = std::min(pause, options.last_pause);
  // Another's agent may do better than ours.
  return fence.last_worker == guard.node() ? pause + pause / 2 + kLook : pause;
}

void FenceService::Impl::consider(const NodeName& node, const Intent& intent) {
  Seen& s = seen[node];
  if (s.mod != intent.mod) s = {intent.mod, rt::now()};
  if (working.contains(node)) return;
  const meta::Fence& fence = intent.fence;
  const bool ours = fence.worker == guard.node();  // of a claim whose outcome we never learnt
  if (!fence.worker.empty() && !ours && membership.is_current(fence.worker, fence.worker_epoch))
    return;
  if (rt::now() < s.since + pause_after(fence)) return;
  working.insert(node);
  group->spawn([this, node, intent] {
    work(node, intent);
    working.erase(node);
  });
}

// The fencer had no agent, we have one. The name may have come back by now: then its epoch has
// moved.
void FenceService::Impl::put_intent(const NodeName& node, const Dead& dead) {
  meta::Compare same_epoch;
  same_epoch.target = meta::Compare::Target::kValue;
  same_epoch.key = keys.epoch(node);
  same_epoch.value = meta::encode_epoch(dead.now);
  meta::Txn txn;
  txn.compares = {guard.compare(), std::move(same_epoch), unchanged(keys.beat(node), dead.mod),
                  unchanged(keys.fence(node), Revision{})};
  meta::Fence intent;
  intent.epoch = dead.beat.epoch;
  txn.success.emplace_back(meta::PutOp{keys.fence(node), meta::encode(intent), 0});
  (void)kv.txn(txn, rt::now() + kTxnDeadline);  // the next look shows what came of it
  poked = true;
  wake.notify_all();
}

void FenceService::Impl::work(const NodeName& node, Intent intent) {
  const std::optional<Dead> dead = claim(node, intent);
  if (!dead || over()) return;
  const FenceTarget target{node, intent.fence.epoch, dead->beat.host, dead->beat.machine_id,
                           dead->beat.boot_id};
  ETCFS_LOG_INFO("fencing: running the fence agent", field("node", node),
                 field("epoch", target.epoch.v), field("host", target.host),
                 field("try", intent.fence.failed + 1));
  const Result<void> done = agent->fence(target, rt::now() + options.time_limit);
  if (!done)
    ETCFS_LOG_WARN("fencing: the agent failed; retrying", field("node", node),
                   field("epoch", target.epoch.v), field("reason", reason_name(done.error())));
  conclude(node, intent, *dead, done.has_value());
}

// From here on the others leave it to us. `intent` becomes what stands.
std::optional<FenceService::Impl::Dead> FenceService::Impl::claim(const NodeName& node,
                                                                  Intent& intent) {
  intent.fence.worker = guard.node();
  intent.fence.worker_epoch = guard.epoch();
  meta::Txn txn;
  txn.compares = {guard.compare(), unchanged(keys.fence(node), intent.mod)};
  txn.success.emplace_back(meta::PutOp{keys.fence(node), meta::encode(intent.fence), 0});
  txn.success.emplace_back(meta::RangeOp{keys.beat(node), {}});
  const meta::TxnOutcome outcome = kv.txn(txn, rt::now() + kTxnDeadline);
  if (!outcome.done() || !outcome.reply.succeeded) return std::nullopt;
  intent.mod = outcome.reply.revision;
  Dead dead;
  dead.beat.epoch = dead.beat.proven_from = intent.fence.epoch;
  const auto* beats = std::get_if<meta::RangeReply>(&outcome.reply.ops.at(1).v);
  if (beats && !beats->kvs.empty()) {
    if (auto beat = meta::decode_beat(beats->kvs[0].value);
        beat && beat->epoch == intent.fence.epoch)
      dead.beat = std::move(*beat);
    dead.mod = beats->kvs[0].mod_revision;
  }
  return dead;
}

void FenceService::Impl::conclude(const NodeName& node, const Intent& intent, const Dead& dead,
                                  bool done) {
  meta::Txn txn;
  txn.compares = {guard.compare(), unchanged(keys.fence(node), intent.mod),
                  unchanged(keys.beat(node), dead.mod)};
  meta::Beat beat = dead.beat;
  beat.ended = true;
  if (done) {
    txn.success.emplace_back(meta::DeleteOp{keys.fence(node), {}});
    txn.success.emplace_back(meta::PutOp{keys.beat(node), meta::encode(beat), 0});
  } else {
    meta::Fence next = intent.fence;
    next.last_worker = std::exchange(next.worker, {});
    next.worker_epoch = {};
    ++next.failed;
    txn.success.emplace_back(meta::PutOp{keys.fence(node), meta::encode(next), 0});
  }
  while (!over()) {
    const meta::TxnOutcome outcome = kv.txn(txn, rt::now() + kTxnDeadline);
    if (!outcome.done()) {
      rt::sleep_for(kLook / 2);
      continue;
    }
    if (!outcome.reply.succeeded) break;  // by an earlier try, or the operator; the next look tells
    if (!done) return;
    ETCFS_LOG_INFO("fencing: done, its device writes have ended", field("node", node),
                   field("epoch", beat.epoch.v));
    give_space_back(node, beat);
    cleaned[node] = outcome.reply.revision;
    return;
  }
}

void FenceService::Impl::give_space_back(const NodeName& node, const meta::Beat& beat) {
  while (!over()) {
    const auto freed =
        free_arenas(kv, keys, node, beat.proven_from, beat.epoch, rt::now() + kArenasDeadline);
    if (!freed) {
      rt::sleep_for(kLook);
      continue;
    }
    if (*freed > 0)
      ETCFS_LOG_INFO("space of a fenced node is free again", field("node", node),
                     field("arenas", *freed));
    return;
  }
}

FenceService::FenceService(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
                           Membership& membership, FenceAgent* agent, FenceOptions options)
    : impl_(new Impl{kv, keys, guard, membership, agent, options}) {}

FenceService::~FenceService() {
  if (impl_->group) impl_->group->kill();
}

void FenceService::start() {
  Impl& s = *impl_;
  const auto poke = [&s] {
    s.poked = true;
    s.wake.notify_all();
  };
  const auto await_agent = [poke, &s] {
    if (s.agent) s.agent_awaited_until = rt::now() + kAgentPatience;
    poke();
  };
  await_agent();
  s.membership.on_epoch_raised([await_agent](const NodeName&, Epoch) { await_agent(); });
  s.membership.on_ended([poke](const NodeName&) { poke(); });
  s.membership.on_fenced([&s] {
    s.fenced = true;
    s.wake.notify_all();
  });
  s.group.emplace(rt::Runtime::current(), "fencing");
  s.group->spawn([&s] { s.run(); });
}

std::set<NodeName> FenceService::returning() const {
  return impl_->over() ? std::set<NodeName>() : impl_->earlier.returning();
}

bool FenceService::expects_arenas() const {
  return !returning().empty() || (!impl_->over() && rt::now() < impl_->agent_awaited_until);
}

void FenceService::stop() {
  impl_->stopping = true;
  if (impl_->group) impl_->group->kill();
}

}  // namespace etcfs::cluster
