// DataReport publishes the findings of the data stage, and keeps the pass's cursor from passing one
// that is not published.
#pragma once

#include "cluster/scrub/report.h"
#include "rt/rt.h"

namespace etcfs::cluster::scrub {

class DataReport : public Report {
 public:
  explicit DataReport(Job& job) : Report(job), pass_(job.pass()) {}

  // Finding paths can take a sweep over all entries, so findings are published in batches.
  bool due() const { return rt::now() >= due_; }
  // Everything before this position has been read, and its findings have been added. Blocks.
  Result<void> advance(const std::string& key, std::uint64_t block) {
    if (!empty()) {
      if (!due()) return {};
      ETCFS_CHECK(publish());
      due_ = rt::now() + std::chrono::minutes(10);
    }
    pass_.cursor = key;
    pass_.cursor_block = block;
    return {};
  }

 private:
  meta::ScrubPass& pass_;
  Time due_{};
};

}  // namespace etcfs::cluster::scrub
