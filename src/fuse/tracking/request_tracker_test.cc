#include "fuse/tracking/request_tracker.h"

#include <gtest/gtest.h>
#include <linux/fuse.h>

#include "base/log.h"
#include "base/metrics.h"

namespace etcfs::fuse {
namespace {

using Lines = std::vector<std::string>;

class SlowLog : public testing::Test {
 protected:
  SlowLog() {
    log::set_sink([this](log::Level, const std::string& line) { lines_.push_back(line); });
  }
  ~SlowLog() override { log::set_sink({}); }

  // The request waits 5 ms for etcd, inside a wait for a lock.
  void start(std::uint32_t opcode, Nanos duration, Nanos delay = 0s) {
    group_.spawn([=, this] {
      const struct {
        fuse_in_header header;
        char name[8] = "a\nb";
      } request{{.opcode = opcode, .nodeid = 7, .pid = 42}};
      rt::sleep_for(delay);
      const TrackedRequest tracked(&tracker_, std::as_bytes(std::span(&request, 1)));
      const rt::WaitScope outer(rt::WaitCause::kLock);
      {
        const rt::WaitScope inner(rt::WaitCause::kEtcd);
        rt::sleep_for(5ms);
      }
      rt::sleep_for(duration - 5ms);
    });
  }
  // Returns the number of requests that were counted as slow.
  std::uint64_t run() {
    const std::uint64_t before = metrics::value(metrics::Counter::kSlowOperations);
    group_.spawn([this] {
      for (int i = 0; i < 100; ++i, rt::sleep_for(1s)) tracker_.log_stuck_requests();
    });
    runtime_.run();
    EXPECT_EQ(tracker_.in_flight(), 0u);
    return metrics::value(metrics::Counter::kSlowOperations) - before;
  }

  Lines lines_;
  rt::Runtime runtime_{{.simulated = true}};
  rt::Group group_{runtime_};
  RequestTracker tracker_{500ms, [](Ino) { return "/dir"; }, [] { return "ready"; }};
};

TEST_F(SlowLog, ReportsAStuckRequestAtDoublingAgesAndAtItsEnd) {
  start(FUSE_LOOKUP, 7500ms);
  EXPECT_EQ(run(), 1u);
  Lines expected;
  for (const int ms : {1000, 2000, 4000, 7500})
    expected.push_back(fmt::format(
        "slow operation{} operation=lookup duration_ms={} waited_for=lock:{}ms,etcd:5ms "
        "state=ready pid=42 ino=7 path=/dir/a\\x0ab",
        ms < 7500 ? " still running" : "", ms, ms - 5));
  EXPECT_EQ(lines_, expected);
}

TEST_F(SlowLog, IgnoresFastRequestsAndBlockingLockCalls) {
  start(FUSE_READ, 499ms);
  start(4096, 10ms);  // an unknown opcode
  start(FUSE_SETLKW, 50s);
  start(FUSE_FORGET, 50s);
  EXPECT_EQ(run(), 0u);
  EXPECT_EQ(lines_, Lines{});
}

TEST_F(SlowLog, LimitsTheRateAndCountsSuppressedLines) {
  for (int i = 0; i < 100; ++i) start(FUSE_READ, 600ms);
  start(FUSE_WRITE, 600ms, 40s);
  EXPECT_EQ(run(), 101u);
  ASSERT_EQ(lines_.size(), 22u);
  EXPECT_EQ(lines_[20], "slow operation lines suppressed count=80");
  EXPECT_TRUE(lines_[21].starts_with("slow operation operation=write "));
}

}  // namespace
}  // namespace etcfs::fuse
