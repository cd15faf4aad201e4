// What is known of epochs that are over: since when, and whether the device writes of their
// processes have ended as well. The proof is in beat/<node>: the epochs [proven_from, epoch), and
// `epoch` itself where a fence has set `ended`. It is a fact that never turns untrue again, so it
// is kept also when the beat changes.
#include <algorithm>

#include "cluster/fence_agent.h"
#include "cluster/membership_impl.h"

namespace etcfs::cluster {

namespace {
constexpr std::size_t kMostKept = 16;  // of a node; what is forgotten only makes others wait longer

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
  const rt::NoBlockScope no_block;
  for (auto& fn : impl_->ended_fns) fn(node);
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
  const rt::NoBlockScope no_block;
  for (auto& fn : ended_fns) fn(name);
}

Time Membership::writes_over_at(const NodeName& node, Epoch epoch, Nanos grace) const {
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

void Membership::on_ended(std::function<void(const NodeName&)> fn) {
  impl_->ended_fns.push_back(std::move(fn));
}

}  // namespace etcfs::cluster
