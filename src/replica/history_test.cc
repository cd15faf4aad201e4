#include "replica/history.h"

#include <gtest/gtest.h>

namespace etcfs::replica {
namespace {

TEST(CarriedSnapshots, ExpireOnlyIfNeitherSideKeepsThem) {
  Snapshots copy;
  for (std::uint64_t hour = 1; hour <= 6; ++hour)
    copy.push_back(
        {SnapshotId{hour}, {.name = std::to_string(hour), .scheduled_hour = hour, .numbering = 7}});
  copy[0].record.numbering = 0;  // the copy's own
  copy[1].record.holds = {"audit"};
  const Snapshots expired = expired_carried(copy, {{"3"}}, {.hourly = 2});
  ASSERT_EQ(expired.size(), 1U);
  EXPECT_EQ(expired[0].record.name, "4");
  EXPECT_TRUE(expired_carried(copy, {}, {}).empty());
}

}  // namespace
}  // namespace etcfs::replica
