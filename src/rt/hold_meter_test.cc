#include "rt/hold_meter.h"

#include <gtest/gtest.h>

#include "base/metrics.h"
#include "rt/rt.h"

namespace etcfs::rt {
namespace {

class HoldMeterTest : public testing::Test {
 protected:
  void poll_after(Nanos computing, Nanos waiting = {}) {
    cpu_ += computing;
    now_ += computing + waiting;
    meter_.before_poll(now_);
  }
  std::uint64_t holds() const {
    return metrics::value(metrics::Histogram::kLoopHold).since(before_).count();
  }
  static Nanos longest() { return Nanos(metrics::value(metrics::Gauge::kLongestLoopHold)); }

  const metrics::Distribution before_ = metrics::value(metrics::Histogram::kLoopHold);
  Time now_{};
  Nanos cpu_{};
  int clock_reads_ = 0;
  HoldMeter meter_{now_, [this] {
                     ++clock_reads_;
                     return cpu_;
                   }};
};

TEST_F(HoldMeterTest, ShortRequestsReadTheCpuClockOncePerMillisecond) {
  for (int i = 0; i < 1000; ++i) poll_after(10us);
  EXPECT_EQ(clock_reads_, 11);
  EXPECT_EQ(holds(), 0U);
}

TEST_F(HoldMeterTest, CountsOnlyCpuTime) {
  poll_after(10us, 5s);
  poll_after(30ms, 1s);
  poll_after(2ms);
  EXPECT_EQ(holds(), 2U);
  EXPECT_EQ(longest(), 30ms);
}

TEST_F(HoldMeterTest, SeesAFiberThatComputes) {
  Runtime runtime({.measure_holds = true});
  Group group(runtime);
  group.spawn([&runtime] {
    const Nanos end = thread_cpu_time() + 3ms;
    while (thread_cpu_time() < end) {
    }
    yield_to_all();
    runtime.stop();
  });
  runtime.run();
  EXPECT_GE(holds(), 1U);
  EXPECT_GE(longest(), 2ms);
}

}  // namespace
}  // namespace etcfs::rt
