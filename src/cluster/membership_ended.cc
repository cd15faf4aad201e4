// What is known of epochs that are over: since when, and whether the device writes of their
// processes have ended as well. The proof is in beat/<node>: the epochs [proven_from, epoch), and
// `epoch` itself where a fence has set `ended`. It is a fact that never turns untrue again, so it
// is kept also when the beat changes. Without a proof, the epoch's own bound decides. Bounds are
// read from etcd when somebody first asks for one.
#include <algorithm>

#include "base/log.h"
#include "cluster/fence_agent.h"
#include "cluster/membership_impl.h"

namespace etcfs::cluster {

namespace {
constexpr std::size_t kMostKept = 16;  // of a node; what is forgotten only makes others wait longer
constexpr Nanos kProofPollInterval = 2s, kExaminationRetry = 200ms, kMeasureInterval = 60s;

void note_time(std::vector<std::pair<Epoch, Time>>& times, Epoch below) {
  if (!times.empty() && times.back().first >= below) return;
  times.emplace_back(below, rt::now());
  if (times.size() > kMostKept) times.erase(times.begin());
}
}  // namespace

void Membership::Impl::note_raised(const NodeName& name, Epoch now) {
  note_time(pasts[name].raised, now);
}

void Membership::note_shut_out(const NodeName& node, Epoch last) {
  note_time(impl_->pasts[node].shut_out, Epoch{last.v + 1});
  impl_->notify_ended(node);
}

void Membership::note_writes_ended(const NodeName& node, Epoch first, Epoch last) {
  impl_->note_ended(node, first, Epoch{last.v + 1});
}

void Membership::Impl::note_ended(const NodeName& name, const meta::Beat& beat) {
  note_ended(name, beat.proven_from, Epoch{beat.epoch.v + (beat.ended ? 1 : 0)});
}

void Membership::Impl::note_ended(const NodeName& name, Epoch from, Epoch to) {
  if (from >= to) return;
  auto& ended = pasts[name].ended;
  const auto covers = [](const auto& a, Epoch first, Epoch end) {
    return a.first <= first && end <= a.second;
  };
  if (std::any_of(ended.begin(), ended.end(), [&](const auto& r) { return covers(r, from, to); }))
    return;
  std::erase_if(ended, [&](const auto& r) { return from <= r.first && r.second <= to; });
  ended.emplace_back(from, to);
  if (ended.size() > kMostKept) ended.erase(ended.begin());
  notify_ended(name);
}

void Membership::Impl::notify_ended(const NodeName& name) {
  const rt::NoBlockScope no_block;
  for (auto& fn : ended_fns) fn(name);
}

Time Membership::grace_ends_at(const NodeName& node, Epoch epoch, Nanos grace) const {
  const auto past = impl_->pasts.find(node);
  if (past == impl_->pasts.end()) return Time::max();
  for (const auto& [from, to] : past->second.ended)
    if (from <= epoch && epoch < to) return Time{};
  // With reservations, hosts may queue requests without limit.
  const bool may_queue = impl_->options.fence_agent == kReservationAgent;
  for (const auto& [below, when] : may_queue ? past->second.shut_out : past->second.raised)
    if (epoch < below) return when + grace;
  return Time::max();
}

bool Membership::Impl::awaits_proof(const UnprovenEpoch& dead) const {
  const meta::WriteBound& bound = dead.beat.write_bound;
  return !bound.exists() && (bound.stated() || !options.grace_chosen);
}

Time Membership::writes_over_at(const NodeName& node, Epoch epoch, Nanos grace) const {
  Impl& m = *impl_;
  const Time grace_end = grace_ends_at(node, epoch, grace);
  if (grace_end == Time{} || grace_end == Time::max() || m.options.fence_agent == kReservationAgent)
    return grace_end;
  const Impl::Past& past = m.pasts.at(node);
  if (epoch >= past.examined_below) {
    m.examination_wanted = true;
    m.wake.notify_all();
    return Time::max();
  }
  const auto found = past.unproven.find(epoch);
  // Its host has rebooted, or its proof is no longer stored, or release 0.4 has taken its name.
  if (found == past.unproven.end()) return grace_end;
  if (m.awaits_proof(found->second)) return Time::max();
  const meta::Beat& beat = found->second.beat;
  const Time bound_end =
      grace_ends_at(node, epoch, deadline_margin(beat.ttl) + beat.write_bound.limit);
  return m.options.grace_chosen ? std::max(grace_end, bound_end) : bound_end;
}

void Membership::explain_locked_files(const NodeName& node, Epoch epoch) {
  using log::field;
  Impl::Past& past = impl_->pasts[node];
  const auto found = past.unproven.find(epoch);
  if (found == past.unproven.end() || !past.explained.insert(epoch).second) return;
  const UnprovenEpoch& dead = found->second;
  const std::string command = "etcfsctl " + dead.proving_verb() + impl_->options.tool_options;
  if (impl_->awaits_proof(dead))
    ETCFS_LOG_WARN(
        "files that a dead node was overwriting in place stay locked until its writes have "
        "provably ended: once its host is off or detached from the device, run the command",
        field("node", node), field("host", dead.beat.host), field("why", dead.why_unbounded()),
        field("command", command));
  else if (dead.beat.write_bound.exists())
    ETCFS_LOG_INFO(
        "files that a dead node was overwriting in place stay locked until its writes have timed "
        "out; if its host is off or detached from the device, the command releases them",
        field("node", node), field("seconds", dead.beat.write_bound.limit / 1s),
        field("command", command));
}

// Timeouts can change, and paths can be added.
void Membership::Impl::measure_loop() {
  do write_bound = options.measure_bound();
  while (pause(kMeasureInterval));
}

// No watch reports the proof for an epoch whose name has joined again, so this loop polls for it.
void Membership::Impl::examine_loop() {
  const auto due = [this] { return stopping || fenced || examination_wanted; };
  for (bool polls = false;;) {
    if (polls)
      wake.wait_until(rt::now() + kProofPollInterval, due);
    else
      wake.wait(due);
    if (stopping || fenced) return;
    examination_wanted = false;
    const Result<bool> awaited = examine();
    polls = awaited.value_or(false);
    if (!awaited) examination_wanted = pause(kExaminationRetry);
  }
}

Result<bool> Membership::Impl::examine() {
  const std::map<NodeName, Epoch> known = epochs;  // the epochs below these ended before the read
  ETCFS_TRY(const auto loaded_epochs, load_unproven(kv, keys, rt::now() + options.ttl));
  bool awaited = false;
  for (const auto& [name, current] : known) {
    Past& past = pasts[name];
    const auto before = std::exchange(past.unproven, {});
    for (const UnprovenEpoch& dead : loaded_epochs) {
      if (dead.node != name) continue;
      past.unproven.emplace(dead.beat.epoch, dead);
      awaited = awaited || awaits_proof(dead);
    }
    for (const auto& [ended, dead] : before)  // only `etcfsctl fenced` deletes such a record
      if (dead.replaced && !past.unproven.contains(ended))
        note_ended(name, Epoch{1}, Epoch{ended.v + 1});
    if (std::exchange(past.examined_below, current) != current ||
        before.size() != past.unproven.size())
      notify_ended(name);
  }
  return awaited;
}

void Membership::on_ended(std::function<void(const NodeName&)> fn) {
  impl_->ended_fns.push_back(std::move(fn));
}

}  // namespace etcfs::cluster
