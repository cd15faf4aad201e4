#include "rt/busy_poll.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <string>

namespace etcfs::rt {
namespace {

using std::chrono::microseconds;
using std::chrono::milliseconds;

class BusyPollTest : public ::testing::Test {
 protected:
  BusyPollTest() { ::close(::mkstemp(load_)); }
  ~BusyPollTest() override { std::remove(load_); }
  static void put(const char* path, const std::string& text) { std::ofstream(path) << text; }

  char load_[32] = "/tmp/etcfs-load-XXXXXX";
  const Time start_{std::chrono::seconds(1)};
};

TEST_F(BusyPollTest, LooksWhereWorkComesSoonAndOnlyThere) {
  BusyPoll poll(load_, 2);
  EXPECT_EQ(poll.patience(start_), Nanos(0));  // nothing is known yet
  poll.slept(microseconds(30));
  EXPECT_EQ(poll.patience(start_), microseconds(10));
  poll.slept(microseconds(9));  // would have been found
  EXPECT_EQ(poll.patience(start_), microseconds(10));
  for (const int expected : {20, 40, 80, 100, 100}) {
    poll.slept(microseconds(100));
    EXPECT_EQ(poll.patience(start_), microseconds(expected));
  }
  for (const int expected : {50, 25}) {
    poll.slept(microseconds(101));
    EXPECT_EQ(poll.patience(start_), microseconds(expected));
  }
  for (int i = 0; i < 3; ++i) poll.slept(milliseconds(1));
  EXPECT_EQ(poll.patience(start_), Nanos(0));
}

TEST_F(BusyPollTest, LeavesTheCpusToOthersThatWantThem) {
  put(load_, "0.50 0.20 0.10 3/120 4711\n");
  BusyPoll poll(load_, 2);
  poll.slept(microseconds(30));
  EXPECT_EQ(poll.patience(start_), Nanos(0));
  put(load_, "0.50 0.20 0.10 2/120 4711\n");
  EXPECT_EQ(poll.patience(start_ + microseconds(999)), Nanos(0));  // not asked each time
  EXPECT_EQ(poll.patience(start_ + milliseconds(1)), BusyPoll::kFirst);
}

TEST_F(BusyPollTest, NeverLooksWhereItIsOfNoUse) {
  BusyPoll off(nullptr, 2);
  BusyPoll one_cpu(load_, 1);
  for (BusyPoll* poll : {&off, &one_cpu}) {
    poll->slept(microseconds(30));
    EXPECT_EQ(poll->patience(start_), Nanos(0));
  }
}

TEST_F(BusyPollTest, MissingFilesAreNoFault) {
  BusyPoll poll("/nonexistent/load", 2);
  poll.slept(microseconds(30));
  EXPECT_EQ(poll.patience(start_), BusyPoll::kFirst);
}

}  // namespace
}  // namespace etcfs::rt
