#include "cluster/sharing/policy.h"

#include <algorithm>
#include <cmath>
#include <vector>

namespace etcfs::cluster {
namespace {

// The time of a node's work if nothing made it wait. No request takes less than 10 us.
double own_time(const Usage& usage) {
  return std::max(usage.time - usage.waited, usage.paused + usage.requests * 1e-5);
}

// A node that has only waited so far may be at the start of a burst, or of a single call.
// A burst shows its speed only when the turns have grown, unless its syncs set the pace.
bool is_known(const SharingTuning& t, const Usage& usage) {
  if (usage.time <= 0 || usage.requests < 0.5) return false;
  return usage.paused > 0 || usage.syncs >= t.busy_requests ||
         (usage.requests >= t.window_runs && usage.time >= 0.9 * in_seconds(t.window));
}

bool is_in_burst(const SharingTuning& t, const Usage& usage) {
  return usage.requests >= t.busy_requests && usage.paused < usage.time / 2;
}

double commits_per_second(const Usage& usage) {
  return usage.time > 0 ? usage.commits / usage.time : 0;
}

// True if a node would lose more in a service than any estimate tells. A busy reader would lose its
// kernel's cache, which hides most of its work. A node that makes most changes had better serve
// itself.
bool is_ruled_out(const SharingTuning& t, std::span<const Sharer> nodes) {
  double all = 0;
  for (const Sharer& node : nodes) all += commits_per_second(node.usage);
  const Usage& server = nodes.front().usage;
  return std::ranges::any_of(nodes, [&](const Sharer& node) {
    const Usage& usage = node.usage;
    const bool reads = usage.requests >= t.doubt * t.busy_requests * std::max(usage.runs, 1.0) &&
                       usage.requests > usage.exclusive * t.requests_per_change;
    return reads || (is_in_burst(t, usage) && server.paused >= server.time / 2 &&
                     3 * commits_per_second(usage) > 2 * all);
  });
}

// The commits of a node's syncs, which its usage omits.
double sync_time(const Usage& usage, const Latencies& l) {
  return std::min(usage.syncs, usage.commits) * in_seconds(l.commit);
}

// The part of a handoff in which nobody can use the lock: the holder's pause, its release, the
// watch event and the next holder's read.
double handoff_time(const SharingTuning& t, const Latencies& l) {
  return in_seconds(t.idle_gap + l.commit + 4 * l.round_trip);
}

// The serving node's kernel caches nothing, and its changes wait for attribute leases.
double cost_of_serving(const SharingTuning& t, const Usage& usage, const Latencies& l) {
  return usage.trips * in_seconds(l.round_trip) / 8 +
         usage.changes * in_seconds(t.attribute_lease) / 4;
}

// A change waits for the commit in flight too, and spares an fsync its commit. An operation that
// needs the lock takes it from the serving node, which takes it back.
double cost_of_sending(const SharingTuning& t, const Usage& usage, const Latencies& l) {
  const double commit = in_seconds(l.commit);
  // The measured round trip is that to an idle node, and a burst keeps the serving node busy.
  return usage.trips * in_seconds(l.round_trip) * (is_in_burst(t, usage) ? t.doubt - 1 : 1) +
         (usage.commits * 1.25 - std::min(usage.syncs, usage.commits)) * commit +
         std::min(usage.locks, usage.runs + 1) * 2 * (commit + handoff_time(t, l));
}

// The estimate of the serving node's advantage omits its work for the others, so it is limited.
double most_of_server(const SharingTuning& t) { return std::sqrt(t.doubt); }

// The time of each node's work if the lock moved: a mean value analysis with Schweitzer's
// approximation, in which the lock is the one server.
std::vector<double> times_with_moving(const SharingTuning& t, std::span<const Sharer> nodes,
                                      const Latencies& l) {
  struct Customer {
    double handoffs = 0, holding = 0, away = 0;  // the holding time is that of one handoff
    double queued = 0;                           // the probability that it waits or holds
  };
  const auto sharers =
      std::ranges::count_if(nodes, [](const Sharer& node) { return node.usage.requests >= 0.5; });
  std::vector<Customer> customers;
  for (const auto& [usage, conflicts] : nodes) {
    const double syncing = sync_time(usage, l);
    const double work = std::max(own_time(usage) - usage.paused, 0.0) + syncing;
    // Without a queue, a holder keeps the lock until the other node's request has committed.
    const double runs_per_turn =
        sharers <= 2 && usage.paused > 0 ? 1 + in_seconds(l.commit) * usage.runs / usage.paused : 1;
    const double turns = usage.runs / runs_per_turn + work / in_seconds(t.writers_turn);
    const double families = usage.requests > 0 ? 1 + usage.paired / usage.requests : 1;
    const double handoffs = families * std::min(conflicts * usage.time, turns * t.handoffs_per_run);
    const double held = turns > 0 ? work * std::min(handoffs / turns, 1.0) : 0;
    customers.push_back(
        {.handoffs = handoffs,
         .holding = handoffs > 0 ? held / handoffs + t.bias * handoff_time(t, l) : 0,
         .away = own_time(usage) + syncing - held + t.bias * handoffs * in_seconds(l.commit)});
  }
  std::vector<double> times(nodes.size());
  for (std::size_t round = 0; round < 8; ++round)
    for (std::size_t i = 0; i < customers.size(); ++i) {
      Customer& own = customers[i];
      double ahead = 0;
      for (const Customer& other : customers)
        ahead += &other == &own ? 0 : other.queued * other.holding;
      const double at_lock = own.handoffs * (own.holding + ahead);
      times[i] = own.away + at_lock;
      own.queued = times[i] > 0 ? at_lock / times[i] : 0;
    }
  return times;
}

}  // namespace

bool SharingPolicy::is_contended(const FamilyHistory& h, Time now) const {
  return h.previous_handoff != Time{} && h.last_handoff - h.previous_handoff <= t_.memory &&
         now - h.last_handoff <= t_.memory;
}

bool SharingPolicy::are_names_contended(const FamilyHistory& h, const Holding& holding,
                                        Time now) const {
  if (h.previous_loss == Time{} || h.last_loss - h.previous_loss > t_.memory ||
      now - h.last_loss > t_.memory)
    return false;
  const bool quiet = h.quiet_credit > 0 || now - holding.since >= t_.quiet_holding;
  return !quiet || 2 * holding.served < t_.busy_requests;
}

Nanos SharingPolicy::age_of_contention(const FamilyHistory& h, Time now) const {
  return h.last_handoff != Time{} && now - h.last_handoff <= t_.memory ? now - h.first_handoff
                                                                       : Nanos{0};
}

bool SharingPolicy::is_steady(const FamilyHistory& h, Time now) const {
  return is_writer(h, now) && h.streak.is_busy(t_) &&
         h.usage.requests <= h.usage.changes * t_.requests_per_change;
}

bool SharingPolicy::moves_whole(const FamilyHistory& h, Time now) const {
  return is_steady(h, now) && h.used_foreign != Time{} && now < h.used_foreign + t_.memory;
}

LockModes SharingPolicy::widen(const FamilyHistory& h, LockMode mode, Time now) const {
  LockModes modes{mode, {}};
  if (!is_writer(h, now)) return modes;
  if (h.unchanged_turns < t_.unchanged_turns) modes.names = LockMode::kExclusive;
  if (h.reads_foreign && mode == LockMode::kShared && t_.foreign_files > 0 &&
      !moves_whole(h, now)) {
    const std::uint32_t last = std::min(h.first_foreign + t_.foreign_files - 1, kMaxIndex);
    modes.files = FileModes::range(h.first_foreign, last, LockMode::kShared);
  }
  return modes;
}

void SharingPolicy::complete(const FamilyHistory& h, LockNeed& need, const LockModes& usable,
                             Time now) const {
  constexpr LockMode kExclusive = LockMode::kExclusive;
  if (moves_whole(h, now)) {
    // The files probably come with the directory, and its holder can grant a request without them.
    if (usable.names != kExclusive) need.modes.files = {};
    need.modes.names = kExclusive;
    need.hint = need.expected = {kExclusive, kExclusive};
  } else if (need.modes.names == kExclusive && is_writer(h, now)) {
    need.expected.files = FileModes::one(kMaxIndex, kExclusive);  // stands for the unused indices
  }
}

// A tree walk takes each of many families once, or twice from a node that no longer uses them.
bool SharingPolicy::should_ask(const FamilyHistory& h, std::size_t waiters, std::size_t members,
                               Time now) const {
  if (t_.mode == SharingMode::kMove || h.service.holds_back(now)) return false;
  if (t_.mode == SharingMode::kForward) return true;
  const bool shared =
      waiters > 1 || (is_contended(h, now) && h.usage.requests > 0) || h.usage.waited > 0;
  return shared && now >= h.asked + t_.review * static_cast<std::int64_t>(members);
}

bool SharingPolicy::should_serve(std::span<const Sharer> nodes, const Latencies& latencies,
                                 Nanos age) const {
  if (t_.mode != SharingMode::kAutomatic) return t_.mode == SharingMode::kForward;
  // Bursts first take turns until ModeCosts has measured those, or a slower service would last.
  // A node that often syncs waits for commits in either mode, and one that works between its
  // requests loses little by a round trip.
  const auto bursts = std::ranges::count_if(nodes, [&](const Sharer& node) {
    const Usage& usage = node.usage;
    return is_in_burst(t_, usage) && usage.syncs * t_.busy_requests < usage.requests &&
           own_time(usage) < usage.requests * in_seconds(latencies.round_trip);
  });
  if (bursts > 1 && age < t_.recent) return false;
  const Usage& own = nodes.front().usage;
  double gain = 0, waited = 0, longest = 0, exclusive = 0;
  for (const auto& [usage, conflicts] : nodes) {
    waited += usage.waited;
    longest = std::max(longest, usage.waited);
    exclusive += usage.exclusive;
    if (is_in_burst(t_, usage) && !is_known(t_, usage)) return false;
    if (!is_known(t_, usage)) continue;
    // A stream waits for the other nodes' turns under a loan too.
    const double cost = (&usage == &own ? cost_of_serving(t_, usage, latencies)
                                        : cost_of_sending(t_, usage, latencies)) +
                        usage.waited * std::min(2 * usage.streamed / usage.requests, 1.0);
    const double speed = usage.other_speed > 0 ? usage.other_speed / std::sqrt(t_.bias)
                                               : usage.time / (own_time(usage) + t_.bias * cost);
    gain += std::log(&usage == &own && usage.other_speed == 0 ? std::min(speed, most_of_server(t_))
                                                              : speed);
  }
  // If one node alone has waited, the lock has moved only once.
  return gain > 0 && exclusive >= t_.changes_to_serve &&
         waited >= in_seconds(switch_time(latencies)) &&
         waited - longest >= 2 * in_seconds(latencies.commit) && !is_ruled_out(t_, nodes);
}

double SharingPolicy::gain_of_moving(std::span<const Sharer> nodes, const Latencies& latencies,
                                     Nanos age) const {
  if (t_.mode != SharingMode::kAutomatic || age < switch_time(latencies) / 2) return 0;
  if (is_ruled_out(t_, nodes)) return std::log(t_.doubt);
  const std::vector<double> times = times_with_moving(t_, nodes, latencies);
  const double doubt =
      std::pow(t_.doubt, std::min(in_seconds(age) / in_seconds(patience(latencies)), 1.0));
  double gain = 0, active = 0, requests = 0;
  for (std::size_t i = 0; i < nodes.size(); ++i) {
    const Usage& usage = nodes[i].usage;
    if (!is_known(t_, usage)) continue;
    active++;
    requests += usage.requests;
    if (usage.other_speed > 0 && nodes[i].conflicts * usage.time >= 0.5) {
      gain += std::log(usage.other_speed / std::sqrt(t_.bias));
      continue;
    }
    // The measurement is low just after the start of the service.
    const double cost =
        i == 0 ? cost_of_serving(t_, usage, latencies) : cost_of_sending(t_, usage, latencies);
    const double own = own_time(usage), waited = std::max(usage.waited, cost / t_.bias);
    // A trial is worth its slow turns only for a node that mostly waits, other than for its syncs.
    const bool tries = waited > t_.doubt * (own + sync_time(usage, latencies));
    const double speed = (own + waited + (i == 0 ? sync_time(usage, latencies) : 0)) /
                         (own + (times[i] - own) / (tries ? doubt : 1));
    gain += std::log(i == 0 ? std::max(speed, 1 / most_of_server(t_)) : speed);
  }
  // A few calls that happen to follow each other are no burst.
  const double most = requests >= t_.doubt * t_.busy_requests ? std::log(t_.doubt) : 0;
  return active > 0 ? std::min(gain / active, most) : 0;
}

// The pause lets the nodes measure the other mode.
void SharingPolicy::back_off(FamilyHistory& h, bool for_speed, const Latencies& latencies,
                             Time now) const {
  if (t_.mode == SharingMode::kForward) h.service = {.until = now + t_.review};
  h.service.fail(t_, t_.first_backoff + (for_speed ? switch_time(latencies) : Nanos{0}), now);
}

Nanos SharingPolicy::patience(const Latencies& latencies) const {
  return t_.recent + switch_time(latencies) * t_.window_runs;
}

Nanos SharingPolicy::switch_time(const Latencies& latencies) const {
  return t_.quiet_holding + std::chrono::duration_cast<Nanos>(t_.switch_commits * latencies.commit);
}

}  // namespace etcfs::cluster
