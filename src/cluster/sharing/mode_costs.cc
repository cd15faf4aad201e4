#include "cluster/sharing/mode_costs.h"

#include <algorithm>
#include <utility>

namespace etcfs::cluster {

double weight_after(const SharingTuning& tuning, Nanos elapsed, Nanos window) {
  return 1 - std::min(in_seconds(elapsed) / in_seconds(window), 1.0 / (tuning.window_runs + 1));
}

void ModeCosts::Sums::add(const SharingTuning& tuning, Nanos window, Nanos in_request, Nanos gap,
                          double done) {
  const double weight = weight_after(tuning, in_request + gap, window);
  inside = (inside + in_seconds(in_request)) * weight;
  outside = (outside + in_seconds(gap)) * weight;
  work = (work + done) * weight;
}

bool ModeCosts::Sums::suffices(const SharingTuning& tuning, Nanos time) const {
  return inside + outside >= in_seconds(time) && work >= tuning.changes_to_serve;
}

// The gaps between requests identify the work, because they hardly depend on the mode.
bool ModeCosts::Sums::is_same_work(const SharingTuning& tuning, const Sums& other) const {
  const auto gap_of = [&](const Sums& sums) {
    return sums.outside / sums.work + in_seconds(tuning.idle_gap) / 10;
  };
  const double ratio = work > 0 && other.work > 0 ? gap_of(*this) / gap_of(other) : 0;
  return ratio <= tuning.doubt && ratio * tuning.doubt >= 1;
}

void ModeCosts::note_request(const SharingTuning& tuning, Nanos elapsed, double work) {
  latest_.add(tuning, tuning.window, elapsed, {}, work);
  present_.add(tuning, tuning.recent, elapsed, {}, work);
  if (present_.suffices(tuning, tuning.round) && !latest_.is_same_work(tuning, present_))
    present_ = {};
}

void ModeCosts::note_gap(const SharingTuning& tuning, Nanos gap) {
  latest_.add(tuning, tuning.window, {}, gap, 0);
  present_.add(tuning, tuning.recent, {}, gap, 0);
}

// At the start of a contention, turns are short and caches cold.
void ModeCosts::note_switch(const SharingTuning& tuning, Time now) {
  const bool measured =
      present_.suffices(tuning, std::exchange(switched_, true) ? tuning.round : 3 * tuning.round);
  other_until_ = measured ? now + tuning.longest_backoff / 2 : Time{};
  other_ = std::exchange(present_, {});
}

double ModeCosts::other_speed(const SharingTuning& tuning, Nanos waiting, Time now) const {
  if (now >= other_until_ || !latest_.is_same_work(tuning, other_)) return 0;
  Sums present = present_;
  present.inside += in_seconds(waiting);
  if (!present.suffices(tuning, tuning.round)) return 1;
  const double gap = present.outside / present.work;
  return (gap + present.inside / present.work) / (gap + other_.inside / other_.work);
}

}  // namespace etcfs::cluster
