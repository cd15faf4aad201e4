// LargeRecords finds out how much one batch of a compaction can copy, so that the budget leaves
// room for it (docs/architecture/etcd-budget.md).
//
// etcd does not report the sizes of values, so a survey reads all inodes, which hold the extended
// attributes and the targets of symbolic links. A large quota has that room anyway, and no survey.
#pragma once

#include <functional>
#include <optional>
#include <queue>
#include <vector>

#include "meta/budget/budget.h"
#include "meta/paged_range.h"

namespace etcfs::cluster {

class LargeRecords {
 public:
  LargeRecords(meta::Kv& kv, const meta::Keys& keys, meta::Budget& budget)
      : kv_(kv), keys_(keys), budget_(budget) {}

  // Begins a survey if one is due, and continues it for a moment. Blocks.
  void survey(std::size_t writers);

 private:
  struct Survey {
    meta::PagedRange pages;
    std::priority_queue<std::size_t, std::vector<std::size_t>, std::greater<>> largest;
    std::uint64_t largest_bytes = 0;  // their sum
    Nanos busy{};
  };
  std::uint64_t step_bytes() const;  // a change of this size needs a new survey
  bool writes_large_records() const;
  bool is_due() const;
  Result<void> read_page(Survey& survey);

  meta::Kv& kv_;
  const meta::Keys& keys_;
  meta::Budget& budget_;
  std::optional<Survey> running_;
  // At the begin of the last survey.
  std::uint64_t used_bytes_ = 0, large_sent_bytes_ = 0;
  Time rested_at_{};
};

}  // namespace etcfs::cluster
