// HoldMeter measures how long the event loop computes between two polls, and sets the metrics
// event_loop_hold_seconds and event_loop_longest_hold_seconds.
//
// It counts CPU time, so a thread that sleeps or is preempted holds nothing. Reading that clock is
// a system call, which is made at most once per kResolution. A result may be too high by as much.
#pragma once

#include <functional>

#include "base/units.h"

namespace etcfs::rt {

Nanos thread_cpu_time();

class HoldMeter {
 public:
  static constexpr Nanos kResolution = std::chrono::milliseconds(1);  // also the shortest hold

  explicit HoldMeter(Time now, std::function<Nanos()> cpu_clock = thread_cpu_time)
      : cpu_clock_(std::move(cpu_clock)), polled_(now), sampled_(now), cpu_(cpu_clock_()) {}

  void before_poll(Time now);

 private:
  const std::function<Nanos()> cpu_clock_;
  Time polled_, sampled_;
  Nanos cpu_;  // at `sampled_`
  Nanos longest_{0};
};

}  // namespace etcfs::rt
