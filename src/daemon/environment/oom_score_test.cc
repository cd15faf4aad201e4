#include "daemon/environment/oom_score.h"

#include <gtest/gtest.h>

namespace etcfs::daemon {

TEST(OomScore, AServingProcessIsProtectedButNotExempt) {
  EXPECT_EQ(serving_oom_score(-900), -900);
  EXPECT_EQ(serving_oom_score(-100), -100);
  EXPECT_EQ(serving_oom_score(0), -800);
  EXPECT_EQ(serving_oom_score(200), -800);
  EXPECT_EQ(serving_oom_score(-1000), -800);
}

}  // namespace etcfs::daemon
