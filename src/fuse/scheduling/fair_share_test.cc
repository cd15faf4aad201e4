#include "fuse/scheduling/fair_share.h"

#include <gtest/gtest.h>

#include <string>

namespace etcfs::fuse {
namespace {

TEST(FairShare, ALateRequestOvertakesAFlood) {
  rt::Runtime runtime;
  rt::Group fibers(runtime, "requests");
  FairShare share(fibers);
  std::string served;
  const auto send = [&](char file, std::function<void()> then = {}) {
    fibers.spawn([&, file, then = std::move(then)] {
      share.wait_for_turn(static_cast<std::uint64_t>(file));
      served += file;
      if (then) then();
    });
  };
  send('a', [&] { send('b'); });
  for (int n = 0; n < 10; ++n) send('a');
  send('a', [&] { runtime.stop(); });
  runtime.run();
  EXPECT_EQ(served, "aaaaaaaabaaaa");
  EXPECT_FALSE(share.has_waiters());
}

TEST(FairShare, AFileThatStaysAloneIsNotContended) {
  rt::Runtime runtime;
  rt::Group fibers(runtime, "requests");
  FairShare share(fibers);
  share.note(1);
  EXPECT_TRUE(share.note(2));
  for (int n = 0; n < 5000; ++n) share.note(2);
  EXPECT_FALSE(share.note(2));
  EXPECT_TRUE(share.note(1));
}

}  // namespace
}  // namespace etcfs::fuse
