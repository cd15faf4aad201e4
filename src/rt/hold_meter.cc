#include "rt/hold_meter.h"

#include <algorithm>
#include <ctime>
#include <utility>

#include "base/assert.h"
#include "base/metrics.h"

namespace etcfs::rt {

Nanos thread_cpu_time() {
  timespec used{};
  ETCFS_ASSERT(::clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used) == 0);
  return std::chrono::seconds(used.tv_sec) + Nanos(used.tv_nsec);
}

void HoldMeter::before_poll(Time now) {
  const Nanos elapsed = now - std::exchange(polled_, now);
  if (now - sampled_ < kResolution) return;
  sampled_ = now;
  const Nanos before = std::exchange(cpu_, cpu_clock_());
  const Nanos held = std::min(elapsed, cpu_ - before);
  if (held < kResolution) return;
  longest_ = std::max(longest_, held);
  metrics::observe(metrics::Histogram::kLoopHold, held);
  metrics::set(metrics::Gauge::kLongestLoopHold, static_cast<std::uint64_t>(longest_.count()));
}

}  // namespace etcfs::rt
