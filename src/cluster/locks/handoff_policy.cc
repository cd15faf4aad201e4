#include "cluster/locks/handoff_policy.h"

#include <algorithm>
#include <utility>

#include "base/assert.h"

namespace etcfs::cluster::locks {
namespace {

constexpr unsigned kMaxTurnDoublings = 6;

Nanos share_of_round(const SharingTuning& tuning, const Demand& demand) {
  return tuning.round / std::max<std::int64_t>(1, std::int64_t(demand.waiters));
}

// The live holders other than `requester` whose records conflict with `modes`.
std::map<HolderId, LockModes> blockers(const Records& records, const Holders& holders,
                                       const HolderId& requester, const LockModes& modes) {
  std::map<HolderId, LockModes> out;
  for (const auto& [id, record] : records)
    if (id.holder != requester && holders.is_live(id.holder) && conflict(modes, record.modes))
      out[id.holder] = merge(out[id.holder], record.modes);
  return out;
}

Admission expect_grant(const FamilyView& view, const Holders& holders,
                       const std::map<HolderId, LockModes>& blocking, const LockModes& needed) {
  const auto borrows = [&](const auto& item) {
    return item.second.borrower && blocking.contains(item.first.holder);
  };
  if (blocking.size() != 1 || std::ranges::any_of(view.records, borrows)) return {};
  const auto own = view.requests.find(holders.self());
  const Revision basis = own == view.requests.end() ? Revision{} : own->second.basis;
  const auto fails_guard = [&](const auto& item) {
    const auto& [id, record] = item;
    return id.holder == holders.self() ? record.modified > basis : !blocking.contains(id.holder);
  };
  return {.grant_expected = owns(blocking.begin()->second, needed),
          .grant_possible = std::ranges::none_of(view.records, fails_guard)};
}

// A node without a request is last in the queue.
constexpr Revision kNotQueued{INT64_MAX};

Revision own_arrival(const Requests& requests, const Holders& holders) {
  const auto own = requests.find(holders.self());
  return own == requests.end() ? kNotQueued : own->second.arrived;
}

// The released files that go to a sole receiver although it did not request them. Requests that
// must wait for the receiver's directory lock are ignored. The unallocated indices thus follow the
// directory from one creator to the next, whichever index each has requested.
FileModes surplus_files(const Grant& grant, const LockModes& held, const LockModes& keep,
                        const Requests& requests, const Holders& holders) {
  FileModes requested;
  for (const auto& [id, request] : requests)
    if (id != grant.receiver && holders.is_live_peer(id) &&
        meta::compatible(request.modes.names, grant.modes.names))
      requested = merge(requested, request.modes.files);
  const LockMode mode = stronger(grant.modes.names, grant.modes.files.strongest());
  // A writer of files gets no share of the kept ones, which would soon have to be revoked.
  const bool share = grant.modes.files.none() || mode == LockMode::kShared;
  const auto released = [&](LockMode had, LockMode kept) {
    if (had != LockMode::kExclusive || kept == LockMode::kExclusive) return LockMode::kNone;
    if (kept == LockMode::kNone) return mode;
    return share ? weaker(mode, LockMode::kShared) : LockMode::kNone;
  };
  const auto unrequested = [](LockMode offer, LockMode other) {
    return meta::compatible(offer, other) ? offer : LockMode::kNone;
  };
  return FileModes::combine(FileModes::combine(held.files, keep.files, released), requested,
                            unrequested);
}

}  // namespace

Admission admit(const FamilyView& view, const Holders& holders, const LockModes& held,
                const LockModes& needed, const std::set<QueuePosition>& skipped) {
  const LockModes target = merge(held, needed);
  const auto blocking = blockers(view.records, holders, holders.self(), target);
  if (!blocking.empty()) return expect_grant(view, holders, blocking, needed);

  // An earlier attempt was applied and its reply was lost, so the queue no longer matters.
  const auto own = view.records.find({holders.self(), kMainSerial});
  if (own != view.records.end() && own->second.modes.covers(target)) return {.admitted = true};

  const auto queued_before = [&](const LockModes& modes, Revision arrived) {
    std::vector<QueuePosition> out;
    for (const auto& [id, other] : view.requests)
      if (holders.is_live_peer(id) && other.arrived < arrived && conflict(other.modes, modes) &&
          !skipped.contains({id, other.arrived}))
        out.push_back({id, other.arrived});
    return out;
  };
  // The directory's holder may add files during its turn, which that does not extend.
  const LockModes& contested = held.names == LockMode::kExclusive ? needed : target;
  const auto older = queued_before(contested, own_arrival(view.requests, holders));
  Admission admission{.admitted = older.empty()};
  for (const QueuePosition& position : older) {
    const LockModes& modes = view.requests.at(position.requester).modes;
    if (blockers(view.records, holders, position.requester, modes).empty() &&
        queued_before(modes, position.arrived).empty())
      admission.behind = position;
  }
  return admission;
}

LockModes widen(const FamilyView& view, const Holders& holders, LockModes target, LockMode names,
                LockMode files) {
  LockModes others;
  for (const auto& [id, record] : view.records)
    if (holders.is_live_peer(id.holder)) others = merge(others, record.modes);
  for (const auto& [id, request] : view.requests)
    if (holders.is_live_peer(id) && meta::compatible(request.modes.names, target.names))
      others = merge(others, request.modes);
  if (meta::compatible(names, others.names)) target.names = stronger(target.names, names);
  target.files = FileModes::combine(target.files, others.files, [&](LockMode own, LockMode other) {
    return meta::compatible(files, other) ? stronger(own, files) : own;
  });
  return target;
}

Demand demand_on(const LockModes& held, const Requests& requests, const Holders& holders) {
  LockModes modes;
  bool all_write = held.names == LockMode::kExclusive;
  bool all_query = true;
  std::size_t waiters = 0;
  for (const auto& [id, request] : requests) {
    if (!holders.is_live_peer(id) || !conflict(held, request.modes)) continue;
    ++waiters;
    modes = merge(modes, request.modes);
    all_write = all_write && request.modes.names == LockMode::kExclusive;
    all_query = all_query && request.is_query();
  }
  return {.modes = modes,
          .directory_writers_only = all_write && !modes.none(),
          .waiters = waiters,
          .queries_only = all_query};
}

LockModes max_keep(const LockModes& held, const Requests& requests, const Holders& holders,
                   bool requesting) {
  const Revision own = requesting ? own_arrival(requests, holders) : kNotQueued;
  const bool awaits_directory = own != kNotQueued && held.names == LockMode::kNone &&
                                requests.at(holders.self()).modes.names != LockMode::kNone;
  const auto goes_first = [&](const Request& request) {
    return request.arrived <= own || (awaits_directory && request.modes.names == LockMode::kNone);
  };
  LockModes keep = held;
  for (const auto& [id, request] : requests)
    if (holders.is_live_peer(id) && goes_first(request) && conflict(held, request.modes))
      keep = {yield_to(keep.names, request.modes.names), yield_to(keep.files, request.modes.files)};
  return keep;
}

std::vector<Grant> plan_grants(const LockModes& held, const LockModes& keep,
                               const Requests& requests, const Holders& holders, bool may_guard) {
  std::vector<Grant> queue, grants;
  for (const auto& [id, request] : requests)
    if (holders.is_live_peer(id)) queue.push_back({id, request, request.modes});
  std::sort(queue.begin(), queue.end(),
            [](const Grant& a, const Grant& b) { return a.request.arrived < b.request.arrived; });
  LockModes earlier;
  for (Grant& next : queue) {
    const bool queued = conflict(earlier, next.modes);
    earlier = merge(earlier, next.modes);
    if (!conflict(held, next.modes)) continue;  // it waits for another node
    if (grants.size() == kMaxGrantsPerRelease || queued) break;
    if (next.request.serial == kMainSerial) break;  // its grant would have no key of its own
    if (conflict(keep, next.modes)) break;
    next.guarded = !owns(held, next.modes);
    if (next.guarded && !(may_guard && grants.empty())) break;
    grants.push_back(std::move(next));
    if (grants.back().guarded) break;
  }
  if (grants.size() == 1) {
    Grant& sole = grants.front();
    sole.modes.files = merge(sole.modes.files, surplus_files(sole, held, keep, requests, holders));
  }
  return grants;
}

void Turn::begin(Phase phase, Nanos cost, Time now) {
  phase_ = phase;
  cost_ = cost;
  served_ = 0;
  began_ = awaited_since_ = now;
  if (phase == Phase::kInUse) first_served_ = last_served_ = now;
}

bool Turn::stop_awaiting() {
  if (phase_ != Phase::kAwaited) return false;
  phase_ = Phase::kUnused;
  return true;
}

void Turn::reserve(Purpose purpose, unsigned setbacks) {
  setbacks_ = std::max(setbacks_, setbacks);
  ++reservations_;
  if (purpose == Purpose::kDirectoryLoad) ++loads_;
}

void Turn::unreserve(Purpose purpose) {
  ETCFS_ASSERT(purpose == Purpose::kDirectoryLoad ? loads_ > 0 : reservations_ > loads_);
  if (--reservations_ == 0) setbacks_ = 0;
  if (purpose == Purpose::kDirectoryLoad) --loads_;
}

Time Turn::end(const SharingTuning& tuning, const Demand& demand, unsigned interrupted_loads,
               Pace pace) const {
  // An interrupted load or operation starts over, and might never finish in turns of one length.
  const unsigned doublings = std::max(setbacks_, loading() ? interrupted_loads : 0);
  const Time latest = began_ + tuning.longest_turn * (1 << std::min(doublings, kMaxTurnDoublings));
  if (reserved()) return latest;
  if (phase_ == Phase::kUnused) return began_;

  const auto length = [&](Nanos usual) {
    const Nanos minimum =
        std::min(usual, std::max(share_of_round(tuning, demand), tuning.shortest_turn));
    return std::min(std::max<Nanos>(minimum, 2 * cost_), tuning.longest_turn);
  };
  if (phase_ == Phase::kAwaited) return std::min(latest, awaited_since_ + length(tuning.turn));
  const bool writers = demand.directory_writers_only;
  if (!writers && pace != Pace::kOccasional)
    return end_of_stream(tuning, demand, length(tuning.turn));
  // The process of a busy holder may only have been preempted.
  const bool busy = served_ >= tuning.busy_requests || pace != Pace::kOccasional;
  const Nanos idle_gap = writers && busy ? tuning.busy_idle_gap : tuning.idle_gap;
  const Nanos usual = std::min(writers ? tuning.writers_turn : tuning.turn,
                               std::max(tuning.first_turn, demand.age / tuning.age_per_turn));
  return std::min(first_served_ + length(usual), last_served_ + idle_gap);
}

// The turn is long enough for handoffs to take a small share of the time, but grows only as far as
// the peers' turns do. A peer that returns the lock at once would gain nothing from a longer turn
// of its own, and would only wait longer.
Time Turn::end_of_stream(const SharingTuning& tuning, const Demand& demand, Nanos usual) const {
  const Nanos cost = demand.previous.cost + 2 * cost_;
  const Nanos absence = began_ - std::min(began_, demand.previous.ended);
  const Nanos grown = std::min({tuning.turn_per_handoff * cost,
                                tuning.turn_per_absence * std::min(absence, tuning.longest_turn),
                                share_of_round(tuning, demand), tuning.longest_turn});
  return std::min(first_served_ + std::max(usual, grown),
                  last_served_ + std::max(tuning.idle_gap, std::min(cost, tuning.busy_idle_gap)));
}

}  // namespace etcfs::cluster::locks
