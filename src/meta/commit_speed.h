// CommitSpeed: how fast a commit stream's transactions have been, and what follows from that: the
// length of its queue, and how long an attribute lease may postpone a commit.
#pragma once

#include <algorithm>
#include <cstddef>

#include "rt/rt.h"

namespace etcfs::meta {

class CommitSpeed {
 public:
  void note_commit(std::size_t steps, Nanos took) {
    // One stall of etcd must not count as its usual speed.
    const bool first = mean_ == Nanos{0};
    mean_ = first ? took : (7 * mean_ + std::min(took, 4 * mean_)) / 8;
    low_ = first ? took : std::min(took, (7 * low_ + mean_) / 8);
    const double seconds = std::max(1e-5, in_seconds(took));
    steps_per_second_ = steps_per_second_ * 0.9 + static_cast<double>(steps) / seconds * 0.1;
  }
  Nanos latency() const { return mean_; }
  // The steps that etcd commits in kQueueTime.
  std::size_t queue_length() const {
    const double steps = steps_per_second_ * in_seconds(kQueueTime);
    return std::max(kLeastQueued, static_cast<std::size_t>(steps));
  }

  // Returns `wanted`, or the earlier time at which a fast transaction from `sent` would end.
  Time postpone(Time wanted, Time sent) {
    const Time until = std::min(wanted, sent + low_);
    postponed_until_ = std::max(postponed_until_, until);
    return until;
  }
  void await_postponement() const {  // blocks
    while (rt::now() < postponed_until_) rt::sleep_until(postponed_until_);
  }

 private:
  static constexpr Nanos kQueueTime = 50ms;
  static constexpr std::size_t kLeastQueued = 4000;

  Nanos mean_{}, low_{};
  double steps_per_second_ = 0;
  Time postponed_until_{};
};

}  // namespace etcfs::meta
