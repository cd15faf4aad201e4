// IoStream: tells whether programs read or write a file without pauses. It outlives the file's
// lock, so a node that had to wait is recognised at the start of its next turn.
#pragma once

#include <algorithm>

#include "rt/rt.h"

namespace etcfs::fs {

class IoStream {
 public:
  // Bracket each READ, WRITE and FSYNC, including its wait for the lock.
  void begin(Time now) {
    const bool paused = running_++ == 0 && now - ended_ > kPause;
    streak_ =
        paused ? streak_ - std::min(streak_, kSteadyStreak) : std::min(streak_ + 1, kMaxStreak);
  }
  void end(Time now) {
    running_ -= std::min(running_, 1U);
    ended_ = now;
  }

  bool is_steady(Time now) const {
    return streak_ >= kSteadyStreak && (running_ > 0 || now - ended_ < kOver);
  }
  bool is_active(Time now) const { return running_ > 0 || now - ended_ <= kPause; }

 private:
  static constexpr Nanos kPause = 1ms, kOver = 20ms;
  // A pause takes kSteadyStreak off. Short transactions thus never add up to a stream, and a long
  // stream survives a few preemptions.
  static constexpr unsigned kSteadyStreak = 32, kMaxStreak = 4 * kSteadyStreak;

  unsigned running_ = 0, streak_ = 0;
  Time ended_{};
};

}  // namespace etcfs::fs
