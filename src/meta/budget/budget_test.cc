#include "meta/budget/budget.h"

#include <gtest/gtest.h>

#include "meta/etcd/metrics_page.h"

namespace etcfs::meta {
namespace {

SizeSample sample_at(Nanos time, std::uint64_t used_percent) {
  return {.asked = Time{} + time,
          .used_bytes = used_percent * 1000,
          .file_bytes = 90'000,
          .quota_bytes = 100'000,
          .revision = Revision{100}};
}

TEST(Budget, SixteenNodesHaveMegabytesEachInAnEmptyDefaultEtcd) {
  Budget budget;
  budget.note({.used_bytes = kMiB, .file_bytes = kMiB, .quota_bytes = 2 * kGiB}, 16);
  EXPECT_EQ(budget.share_bytes(Work::kCreation), 8 * kMiB);
}

TEST(Budget, AcceptedWorkAndLocksHaveRoomWhenNewWorkWaits) {
  Budget budget;
  budget.note(sample_at(0s, 10), 2);
  budget.note(sample_at(1s, 90), 2);
  EXPECT_EQ(budget.share_bytes(Work::kOverwrite), 0U);
  EXPECT_EQ(budget.share_bytes(Work::kAccepted), 250U);
  EXPECT_EQ(budget.share_bytes(Work::kCommit), 1000U);
  budget.enter(Budget::Phase::kRecovering);
  EXPECT_EQ(budget.share_bytes(Work::kOverwrite), 250U);
}

TEST(Budget, ANodeThatStartsOnAnOverfullEtcdCanCommitAndRefusesNothingUnmeasured) {
  Budget budget;
  budget.note(sample_at(0s, 98), 1);
  EXPECT_EQ(budget.share_bytes(Work::kCommit), 500U);
  EXPECT_EQ(budget.share_bytes(Work::kDeletion), 250U);
  EXPECT_EQ(budget.share_bytes(Work::kCreation), 0U);
  EXPECT_FALSE(budget.refuses(Work::kRewrite));
}

TEST(Budget, AConfiguredQuotaBelowTheRealOneOnlyEndsCreation) {
  Budget budget;
  for (const Nanos time : {0s, 2s}) {
    SizeSample sample = sample_at(time, 50);
    sample.configured_quota_bytes = 50'000;
    budget.note(sample, 1);
    budget.size().note_compacted();
  }
  EXPECT_TRUE(budget.size().full());
  EXPECT_EQ(budget.live_fill(), 0.5);
  EXPECT_TRUE(budget.admits(Work::kOverwrite));
}

TEST(DatabaseSize, HistoryAfterAnEarlierCompactionIsNotLive) {
  DatabaseSize size;
  size.note(sample_at(0s, 83));
  size.note(sample_at(1s, 75));
  size.note(sample_at(2s, 83));
  size.note_compacted();
  size.note(sample_at(4s, 83));
  EXPECT_EQ(size.live_bytes(), 75'000U);
}

TEST(DatabaseSize, WhatWasWrittenDuringACycleIsNotLive) {
  DatabaseSize size;
  size.note(sample_at(0s, 60));
  size.note(sample_at(1s, 88));
  size.note_compacted();
  size.note(sample_at(2s, 83));
  size.note(sample_at(3s, 83));
  EXPECT_EQ(size.live_bytes(), 55'000U);
  EXPECT_FALSE(size.full());
  size.note_compacted();
  size.note(sample_at(4s, 83));
  EXPECT_EQ(size.live_bytes(), 83'000U);
  size.note(sample_at(5s, 73));
  EXPECT_TRUE(size.full());
  size.note(sample_at(6s, 71));
  EXPECT_FALSE(size.full());
}

TEST(DatabaseSize, TheLargerFileOfAnotherMemberIsNoGrowth) {
  for (const std::uint64_t member : {0U, 1U}) {
    DatabaseSize size;
    size.note(sample_at(0s, 50));
    SizeSample next = sample_at(1s, 50);
    next.file_bytes = 92'000;
    next.member = member;
    size.note(next);
    EXPECT_EQ(size.used_bytes(), member == 0 ? 87'000U : 50'000U);
  }
}

TEST(MetricsPage, OnlyCompleteLinesCount) {
  const std::string page =
      "HTTP/1.0 200 OK\r\n\r\n# TYPE etcd_mvcc_db_total_size_in_bytes gauge\n"
      "etcd_mvcc_db_total_size_in_bytes 2.0484096e+07\n"
      "etcd_mvcc_db_total_size_in_use_in_bytes 16384\n"
      "etcd_server_id{server_id=\"8e9e05c52164694d\"} 1\n"
      "etcd_server_quota_backend_bytes 2.147483648e+09\n";
  const auto status = etcd::parse_metrics(page);
  ASSERT_TRUE(status);
  EXPECT_EQ(status->db_bytes, 20'484'096);
  EXPECT_EQ(status->db_used_bytes, 16'384);
  EXPECT_EQ(status->quota_bytes, std::int64_t{2 * kGiB});
  EXPECT_EQ(status->member, 0x8e9e05c52164694dU);
  for (std::size_t size = 0; size < page.size(); ++size)
    EXPECT_FALSE(etcd::parse_metrics(page.substr(0, size))) << size;
}

}  // namespace
}  // namespace etcfs::meta
