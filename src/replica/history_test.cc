#include "replica/history.h"

#include <gtest/gtest.h>

namespace etcfs::replica {
namespace {

TEST(CarriedSnapshots, ExpireOnlyIfNeitherSideKeepsThem) {
  Snapshots copy;
  for (std::uint64_t hour = 1; hour <= 6; ++hour)
    copy.push_back({SnapshotId{hour},
                    {.name = std::to_string(hour), .scheduled_hour = hour, .carried = true}});
  copy[0].record.carried = false;  // the copy's own
  copy[1].record.holds = {"audit"};
  const Snapshots expired = expired_carried(copy, {.entries = {{"3"}}}, {.hourly = 2});
  ASSERT_EQ(expired.size(), 1U);
  EXPECT_EQ(expired[0].record.name, "4");
  EXPECT_TRUE(expired_carried(copy, {}, {}).empty());
}

TEST(CarriedSnapshots, OneThatTheCopyCannotTakeStopsNoOther) {
  const Snapshots copy{{SnapshotId{1}, {.name = "same", .created = 10}},
                       {SnapshotId{2}, {.name = "reused", .created = 20}}};
  std::vector<std::string> warnings;
  const auto missing = missing_snapshots(
      copy, {.entries = {{"same", 10}, {"reused", 21}, {"large", 30, 6}, {"new", 40, 5}}},
      {.replica = {.copy_of = 1}, .copy = {.max_blocks = 5}}, warnings);
  ASSERT_EQ(missing.entries.size(), 1U);
  EXPECT_EQ(missing.entries[0].name, "new");
  EXPECT_EQ(warnings.size(), 2U);
}

}  // namespace
}  // namespace etcfs::replica
