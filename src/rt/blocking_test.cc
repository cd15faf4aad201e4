// The rules on where code may block, and Periodic.
#include <gtest/gtest.h>

#include "rt/periodic.h"
#include "rt/rt.h"

namespace etcfs::rt {
namespace {

void in_fiber(const std::function<void()>& body) {
  Runtime runtime({.simulated = true});
  Group group(runtime);
  group.spawn(body);
  runtime.run();
}

void in_callback(const std::function<void()>& body) {
  Runtime runtime({.simulated = true});
  runtime.post(body);
  runtime.run();
}

TEST(BlockingDeathTest, ASatisfiedWaitAbortsInACallback) {
  const auto satisfied = [] { return true; };
  EXPECT_DEATH(in_callback([&] { Condition().wait(satisfied); }), "outside a fiber");
  EXPECT_DEATH(in_callback([&] { Condition().wait_until(now(), satisfied); }), "outside a fiber");
  EXPECT_DEATH(in_callback([] { Gate().close(); }), "outside a fiber");
}

TEST(BlockingDeathTest, BlockingAbortsUntilTheOutermostScopeEnds) {
  const auto body = [] {
    const NoBlockScope outer;
    { const NoBlockScope inner; }
    yield();
  };
  EXPECT_DEATH(in_fiber(body), "inside a NoBlockScope");
}

TEST(Blocking, AScopeAllowsSatisfiedWaitsAndBlockingAfterItsEnd) {
  bool finished = false;
  in_fiber([&] {
    {
      const NoBlockScope scope;
      Condition().wait([] { return true; });
    }
    sleep_for(1s);
    finished = true;
  });
  EXPECT_TRUE(finished);
}

TEST(Periodic, StopWaitsForTheRunInProgress) {
  int runs = 0;
  in_fiber([&] {
    Periodic periodic(9s, [&] {
      sleep_for(1s);
      runs++;
    });
    sleep_for(20500ms);
    EXPECT_EQ(runs, 2);
    periodic.stop();
    EXPECT_EQ(runs, 3);
    sleep_for(60s);
  });
  EXPECT_EQ(runs, 3);
}

}  // namespace
}  // namespace etcfs::rt
