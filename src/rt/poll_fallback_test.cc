// The event loop without epoll_pwait2.
#include <gtest/gtest.h>
#include <sys/timerfd.h>

#include "rt/rt.h"
#include "tests/support/seccomp.h"

namespace etcfs::rt {
namespace {

void run_without_pwait2(const std::function<void(Runtime&)>& body) {
  for (const int error : {ENOSYS, EPERM}) {
    etcfs::testing::without_syscall(SYS_epoll_pwait2, error, [&] {
      Runtime runtime;
      Group group(runtime);
      group.spawn([&] {
        body(runtime);
        runtime.stop();
      });
      runtime.run();
    });
  }
}

// With a timeout in milliseconds no sleep could be this short. Load only costs more attempts.
TEST(PollFallback, TimersAreFinerThanAMillisecond) {
  run_without_pwait2([](Runtime&) {
    Nanos slept = 1s;
    for (int i = 0; i < 5000 && slept >= 1ms; i++) {
      const Time start = now();
      sleep_for(200us);
      slept = now() - start;
      EXPECT_GE(slept, 200us);
    }
    EXPECT_LT(slept, 1ms);
  });
}

TEST(PollFallback, DescriptorsAndPostsWakeTheLoop) {
  run_without_pwait2([](Runtime& runtime) {
    const int timer = ::timerfd_create(CLOCK_MONOTONIC, 0);
    const itimerspec soon{{0, 0}, {0, 5'000'000}};
    ASSERT_EQ(::timerfd_settime(timer, 0, &soon, nullptr), 0);
    Future<int> polled, posted;
    runtime.add_poll(timer, [&] { polled.set(1); });
    EXPECT_EQ(polled.get(), 1);
    runtime.remove_poll(timer);
    ::close(timer);
    const std::jthread other([&] {
      std::this_thread::sleep_for(5ms);
      runtime.post([&] { posted.set(2); });
    });
    EXPECT_EQ(posted.get(), 2);
  });
}

}  // namespace
}  // namespace etcfs::rt
