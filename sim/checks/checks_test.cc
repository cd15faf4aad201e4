#include <gtest/gtest.h>

#include "base/log.h"
#include "sim/checks/error_log.h"
#include "sim/checks/progress_check.h"
#include "sim/checks/space_check.h"

namespace etcfs::sim {
namespace {

Op write_of(std::uint64_t blocks, unsigned node = 0) {
  return {.number = node + 1, .node = node, .kind = OpKind::kWrite, .size = blocks * kBlockBytes};
}
Outcome enospc() { return {.error = Reason::kNoSpace}; }

TEST(ErrorLog, MatchesWholeMessagesOnly) {
  rt::Runtime runtime({.simulated = true});
  ErrorLog errors(runtime, false);
  errors.expect("write failed");
  EXPECT_EQ(errors.violations(), "missing ERROR line: write failed\n");
  ETCFS_LOG_ERROR("write failed", log::field("ino", 7));
  EXPECT_EQ(errors.violations(), "");
  ETCFS_LOG_ERROR("write failed twice", log::field("ino", 7));
  EXPECT_EQ(errors.violations(), "unexpected ERROR line: write failed twice ino=7\n");
}

TEST(SpaceCheck, AcceptsEnospcOnlyIfSpaceWasShortDuringTheOperation) {
  for (const std::uint64_t least : {5, 50}) {
    std::uint64_t available = 100;
    SpaceCheck check([&] { return available; });
    check.called(write_of(10));
    available = least;
    check.sample();
    available = 100;
    EXPECT_EQ(check.returned(write_of(10), enospc()).has_value(), least == 50);
  }
}

TEST(SpaceCheck, CountsConcurrentRequestsOfLiveNodes) {
  SpaceCheck check([] { return 100; });
  check.called(write_of(60, 1));
  check.called(write_of(60));
  EXPECT_FALSE(check.returned(write_of(60), enospc()));
  check.drop_node(1);
  check.called(write_of(60));
  EXPECT_TRUE(check.returned(write_of(60), enospc()));
}

TEST(ProgressCheck, CountsOnlyTimeOutsideFaults) {
  const Op op = write_of(1);
  const Time begin = Time{} + 1s;
  ProgressCheck check;
  const auto too_slow = [&](Nanos took) {
    check.called(op, begin);
    return check.returned(op, begin + took).has_value();
  };
  EXPECT_FALSE(too_slow(10s));
  EXPECT_TRUE(too_slow(11s));
  check.fault_began();
  EXPECT_FALSE(too_slow(50s));
  check.fault_ended(begin + 50s);
  EXPECT_FALSE(too_slow(72s));
  EXPECT_TRUE(too_slow(73s));
  check.count_message_faults(1, begin + 80s);
  check.count_message_faults(1, begin + 90s);
  EXPECT_FALSE(too_slow(102s));
  EXPECT_TRUE(too_slow(103s));
}

}  // namespace
}  // namespace etcfs::sim
