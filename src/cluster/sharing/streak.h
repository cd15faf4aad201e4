// Streak: tells whether requests follow each other without pauses. A wait for a lock is part of its
// request, so a node that had to wait is still busy at the start of its next turn.
#pragma once

#include <algorithm>

#include "cluster/sharing/tuning.h"

namespace etcfs::cluster {

class Streak {
 public:
  // These bracket a request. begin() returns the pause before it, or 0.
  Nanos begin(const SharingTuning& tuning, Time now) {
    const Nanos pause = running_++ == 0 && now - ended_ > tuning.pause ? now - ended_ : Nanos{0};
    // Short runs never add up, and a long one survives a few preemptions.
    const unsigned busy = tuning.busy_requests;
    length_ = pause > Nanos{0} ? length_ - std::min(length_, busy)
                               : std::min(length_ + 1, kMaxPauses * busy);
    return pause;
  }
  void end(Time now) {
    running_ -= std::min(running_, 1U);
    ended_ = now;
  }
  void skip(Nanos time) { ended_ += time; }  // which was no pause

  bool is_busy(const SharingTuning& tuning) const { return length_ >= tuning.busy_requests; }
  Nanos idle_time(Time now) const { return running_ > 0 ? Nanos{0} : now - ended_; }
  bool is_running() const { return running_ > 0; }

 private:
  static constexpr unsigned kMaxPauses = 4;

  unsigned running_ = 0, length_ = 0;
  Time ended_{};
};

}  // namespace etcfs::cluster
