// BusyPoll: how long the loop looks for work before it sleeps.
//
// Waking a thread on another CPU costs about 5 µs if PM QoS (awake.h) keeps that CPU awake, and 20
// to 40 µs where Linux has no cpuidle driver. So the loop itself looks for a while, if
// work has lately come soon. For how long is found as Linux's haltpoll governor does it
// (Documentation/virt/guest-halt-polling.rst): it grows when work comes soon after the loop has
// gone to sleep, and shrinks when none comes for longer than it may look. Where more threads want
// to run than there are CPUs it does not look: their time is worth more.
#pragma once

#include "base/units.h"

namespace etcfs::rt {

class BusyPoll {
 public:
  static constexpr const char* kLoad = "/proc/loadavg";
  static constexpr Nanos kFirst = std::chrono::microseconds(10);
  static constexpr Nanos kMost = std::chrono::microseconds(100);

  // `load` is a file like /proc/loadavg, and may be missing. With null the loop never polls.
  BusyPoll(const char* load, unsigned cpus);
  ~BusyPoll();
  BusyPoll(const BusyPoll&) = delete;

  Nanos patience(Time now);  // there is nothing to do: so long to look; 0: sleep at once
  void slept(Nanos idle);  // the loop has slept; so long there was nothing to do, looking included
  // See device_queue.h.
  void note_device_queue(unsigned requests) { deep_queue_ = requests >= kDeepQueue; }

 private:
  static constexpr unsigned kDeepQueue = 2;

  bool crowded(Time now);

  bool useful_ = false, deep_queue_ = false;
  int load_fd_ = -1;
  unsigned cpus_;
  Nanos limit_{0};
  bool crowded_ = false;
  Time asked_{};
};

}  // namespace etcfs::rt
