#include "cluster/sharing/history.h"

#include <cmath>
#include <utility>

namespace etcfs::cluster {
namespace {

void count(Usage& usage, const SharingTuning& tuning, Use use) {
  usage.requests++;
  usage.changes += changes_directory(use);
  usage.exclusive += is_exclusive(use);
  switch (use) {
    case Use::kRead:
    case Use::kLoan:
    case Use::kBorrow:
      usage.trips += tuning.trips_per_request;
      return;
    case Use::kCached:
    case Use::kStream:
      usage.streamed++;
      return;
    case Use::kLock:
      usage.locks++;
      return;
    default:
      usage.trips++;
      usage.commits += use == Use::kRmdir ? 3 : use == Use::kMkdir ? 2 : 1;
  }
}

// The kernel's cache answers most reads while the lock moves.
double work_of(Use use) { return use == Use::kRead || use == Use::kCached ? 1.0 / 16 : 1; }

}  // namespace

void Usage::scale(double factor) {
  for (double* sum : {&time, &waited, &paused, &runs, &requests, &changes, &exclusive, &streamed,
                      &syncs, &paired, &trips, &commits, &locks})
    *sum *= factor;
}

Usage Usage::after_idling(const SharingTuning& tuning, Nanos idle) const {
  Usage out = *this;
  if (idle <= tuning.pause || time <= 0) return out;
  // The pause that has begun may be a usual one.
  const double usual =
      std::min(in_seconds(idle),
               std::max(paused / std::max(runs, 1.0), runs < 1.5 ? in_seconds(tuning.window) : 0));
  out.time += usual;
  out.paused += usual;
  const double whole = out.time;
  const double kept =
      std::exp((usual - in_seconds(idle)) / std::max(in_seconds(tuning.window), time));
  out.scale(kept);
  out.time = whole;
  out.paused += whole * (1 - kept);
  return out;
}

void Backoff::fail(const SharingTuning& tuning, Nanos first_pause, Time now) {
  if (holds_back(now)) return;
  const bool again = pause > Nanos{0} && now < until + std::max(4 * pause, tuning.memory);
  pause = std::min(std::max(again ? 2 * pause : Nanos{0}, first_pause), tuning.longest_backoff);
  until = now + pause;
}

// A busy holder keeps its lock during a longer gap, so only that ends its run.
void FamilyHistory::begin_operation(const SharingTuning& tuning, Use use, Time now) {
  const bool first = counted_until == Time{}, busy = streak.is_busy(tuning);
  const Nanos gap = streak.idle_time(now);
  if (gap > tuning.idle_gap || (use != Use::kWrite && use != Use::kStream)) writes = 0;
  if (!first && gap > Nanos{0}) costs.note_gap(tuning, gap);
  if (!streak.is_running()) running_since = now;
  latest_use = use;
  writes += use == Use::kWrite;
  const Nanos pause = streak.begin(tuning, now);
  if (first) counted_until = now;
  if (pause == Nanos{0} || (busy && pause <= tuning.busy_idle_gap)) return;
  const Nanos elapsed = now - std::exchange(counted_until, now);
  // After an unusually long pause, other work begins.
  const double usual = std::max(in_seconds(std::exchange(last_pause, first ? Nanos{0} : pause)),
                                usage.paused / std::max(usage.runs, 1.0));
  const bool begins = first || (pause > tuning.window && in_seconds(pause) > tuning.doubt * usual);
  if (begins && !first) usage = {};
  usage.runs++;
  if (begins) return;
  usage.paused += in_seconds(pause);
  usage.time += in_seconds(elapsed);
  usage.scale(weight_after(tuning, pause, tuning.window));
}

void FamilyHistory::end_operation(const SharingTuning& tuning, Use use, Time now) {
  const Nanos elapsed = now - std::exchange(counted_until, now);
  streak.end(now);
  const Time begin = std::exchange(running_since, now);
  if (begin >= switched) costs.note_request(tuning, now - begin, work_of(use));
  usage.time += in_seconds(elapsed);
  count(usage, tuning, use);
  usage.scale(weight_after(tuning, elapsed, tuning.window));
}

void FamilyHistory::note_interlude(const SharingTuning& tuning, bool sync, Time begin, Time now) {
  if (counted_until != Time{} && streak.idle_time(now) > Nanos{0}) {
    const Nanos time = now - std::max(begin, counted_until);
    if (begin >= switched) costs.note_request(tuning, std::min(time, tuning.recent), 1);
    streak.skip(time);
    counted_until += time;
  }
  usage.syncs += sync;
  if (sync) writes = 0;
}

void FamilyHistory::note_wait(Time begin, Time now) {
  const double wait = in_seconds(now - std::max(begin, std::exchange(waited_until, now)));
  if (begin >= switched)
    usage.waited += wait;
  else
    usage.time -= wait;  // the end of the operation adds it
}

// After a service the nodes take full turns and cache no names, as after a long contention.
void FamilyHistory::begin_switch(const SharingTuning& tuning, bool to_served, Time now) {
  usage.time -= std::exchange(usage.waited, 0);
  if (streak.is_running() && running_since >= switched)
    costs.note_request(tuning, now - running_since, 0);
  switched = to_served ? Time::max() : now + tuning.round;  // until each node has had its turn
  if (std::exchange(served, to_served) == to_served) return;
  costs.note_switch(tuning, now);
  if (to_served) return;
  first_handoff = now - tuning.memory;
  previous_handoff = last_handoff = previous_loss = last_loss = now;
  quiet_credit = 0;
}

Usage FamilyHistory::usage_at(const SharingTuning& tuning, Nanos waiting, Time now) const {
  Usage out = usage;
  out.time = std::max(out.time, out.paused);
  if (waiting == Nanos{0}) {
    out = out.after_idling(tuning, streak.idle_time(now));
  } else if (now - waiting >= switched) {
    out.time += in_seconds(waiting);
    out.waited += in_seconds(waiting);
    count(out, tuning, latest_use);
  }
  out.other_speed = costs.other_speed(tuning, now - waiting >= switched ? waiting : Nanos{0}, now);
  out.waited = std::clamp(out.time - out.paused, 0.0, out.waited);
  return out;
}

void FamilyHistory::note_handoff(const SharingTuning& tuning, const FileModes& requested,
                                 Time now) {
  if (last_handoff == Time{} || now - last_handoff > tuning.memory) {
    first_handoff = now;
    distinct_requests = 0;
  }
  previous_handoff = std::exchange(last_handoff, now);
  if (!requested.none() && std::exchange(requested_files, requested) != requested)
    ++distinct_requests;
}

void FamilyHistory::note_directory_lost(const SharingTuning& tuning, Nanos undisturbed, Time now) {
  previous_loss = std::exchange(last_loss, now);
  quiet_credit = undisturbed >= tuning.quiet_holding ? tuning.holdings_per_quiet
                                                     : quiet_credit - std::min(quiet_credit, 1U);
}

// A family counts as a whole: a directory of session files is busy although each file is rarely
// locked.
void FamilyHistory::note_lock_change(const SharingTuning& tuning, Time now) {
  if (lock_changes == 0 || now >= lock_window + tuning.recent) {
    lock_window = now;
    lock_changes = 0;
  }
  if (++lock_changes >= tuning.lock_changes) locks_busy_until = now + 2 * tuning.recent;
}

}  // namespace etcfs::cluster
