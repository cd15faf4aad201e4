#include "cluster/large_records.h"

#include <algorithm>

namespace etcfs::cluster {
namespace {

constexpr std::size_t kCompactionBatchKeys = 1000;
constexpr std::uint64_t kLargestInodeBytes = 64 * kKiB;
constexpr std::int64_t kFirstSurveyPage = 64;
// The budget gets no sample during a slice, which keeps a writer from outrunning its survey.
constexpr Nanos kSurveySlice = 200ms, kWritersSlice = 2s, kSurveyTimeout = 2s;
constexpr int kSurveyRestFactor =
    50;  // long surveys of all nodes keep etcd busy for 2 % of the time

}  // namespace

std::uint64_t LargeRecords::step_bytes() const { return budget_.size().last().quota_bytes / 32; }

bool LargeRecords::writes_large_records() const {
  return budget_.large_sent_bytes() >= large_sent_bytes_ + step_bytes();
}

// A node does not rest while it writes large records, or refuses new files because of their room.
bool LargeRecords::is_due() const {
  const meta::SizeSample& size = budget_.size().last();
  if (budget_.size().used_bytes() <= size.quota_bytes / 5 ||
      budget_.size().copy_room_for(kCompactionBatchKeys * kLargestInodeBytes) == 0)
    return false;
  const auto [low, high] = std::minmax(used_bytes_, size.used_bytes);
  const bool refuses = budget_.size().full() && budget_.size().used_bytes() > size.used_bytes;
  return writes_large_records() ||
         (high - low >= step_bytes() && (refuses || rt::now() >= rested_at_));
}

Result<void> LargeRecords::read_page(Survey& survey) {
  const Time asked = rt::now();
  const auto page = kv_.range(survey.pages.request(), {}, asked + kSurveyTimeout);
  survey.busy += rt::now() - asked;
  if (!page) return page.error();
  survey.pages.advance(*page);
  survey.pages.fit_limit(*page);
  for (const meta::KeyValue& record : page->kvs) {
    survey.largest.push(record.value.size());
    survey.largest_bytes += record.value.size();
    if (survey.largest.size() <= kCompactionBatchKeys) continue;
    survey.largest_bytes -= survey.largest.top();
    survey.largest.pop();
  }
  return {};
}

void LargeRecords::survey(std::size_t writers) {
  const Time end = rt::now() + (writes_large_records() ? kWritersSlice : kSurveySlice);
  if (!running_) {
    if (!is_due()) return;
    used_bytes_ = budget_.size().last().used_bytes;
    large_sent_bytes_ = budget_.large_sent_bytes();
    running_ = Survey{meta::PagedRange::of_families(keys_, "i", {.limit = kFirstSurveyPage})};
  }
  while (!running_->pages.done())
    if (rt::now() >= end || !read_page(*running_)) return;
  budget_.size().note_large_records(running_->largest_bytes);
  const Nanos excess = running_->busy - std::min(running_->busy, kSurveySlice);
  rested_at_ = rt::now() + excess * kSurveyRestFactor * static_cast<int>(writers);
  running_.reset();
}

}  // namespace etcfs::cluster
