// What is known of epochs that are over: since when, and whether the device writes of their
// processes have ended as well. The proof is in beat/<node>: the epochs [proven_from, epoch), and
// `epoch` itself where a fence has set `ended`. It is a fact that never turns untrue again, so it
// is kept also when the beat changes.
#include <algorithm>

#include "cluster/membership_impl.h"

namespace etcfs::cluster {

namespace {
constexpr std::size_t kMostKept = 16;  // of a node; what is forgotten only makes others wait longer
}

void Membership::Impl::note_raised(const NodeName& name, Epoch now) {
  auto& raised = pasts[name].raised;
  if (!raised.empty() && raised.back().first >= now) return;
  raised.emplace_back(now, rt::now());
  if (raised.size() > kMostKept) raised.erase(raised.begin());
}

void Membership::Impl::note_ended(const NodeName& name, const meta::Beat& beat) {
  const Epoch from = beat.proven_from, to{beat.epoch.v + (beat.ended ? 1 : 0)};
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
  for (const auto& [raised_to, when] : past->second.raised)
    if (epoch < raised_to) return when + grace;
  return Time::max();
}

void Membership::on_ended(std::function<void(const NodeName&)> fn) {
  impl_->ended_fns.push_back(std::move(fn));
}

}  // namespace etcfs::cluster
