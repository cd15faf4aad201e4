#include "cluster/deletion_budget.h"

#include <algorithm>

namespace etcfs::cluster {
namespace {

// A tombstone for a name of 255 bytes and one for its inode, with the free map and a margin.
constexpr std::uint64_t kBytesPerDeletion = 1024;
constexpr Nanos kMeasuringTime = 500ms, kShrinkingTime = 1s;

std::uint64_t threshold_of(const DeletionBudget::Measurement& measurement) {
  return measurement.quota_bytes / 4 * 3;
}

}  // namespace

// If etcd holds more than the quota, its real quota is another one.
bool DeletionBudget::applies() const {
  return last_.used_bytes > threshold_of(last_) && last_.used_bytes <= last_.quota_bytes;
}

void DeletionBudget::enter(State state) {
  state_ = state;
  since_ = rt::now();
}

std::uint64_t DeletionBudget::growth() const {
  return last_.used_bytes - std::min(last_.used_bytes, start_bytes_);
}

void DeletionBudget::note(const Measurement& measurement) {
  const bool shrunk = measurement.used_bytes < last_.used_bytes;
  last_ = measurement;
  unmeasured_bytes_ /= 2;  // etcd's figure lags behind its commits
  if (!applies()) return enter(State::kIdle);
  if (state_ == State::kShrinking && shrunk) since_ = rt::now();
  if (state_ == State::kShrinking && rt::now() >= since_ + kShrinkingTime) enter(State::kIdle);
  if (state_ != State::kMeasuring || rt::now() < since_ + kMeasuringTime) return;
  spent_bytes_ = growth();
  awaited_ = last_.revision;
  enter(spent_bytes_ < portion_bytes_ / 2 ? State::kOpen : State::kCompacting);
}

// The least sizes keep the deletion from crawling just below a bound.
std::uint64_t DeletionBudget::next_portion() const {
  const auto [used, ceiling, quota, full, revision] = last_;
  if (full || used >= ceiling) return std::max((quota - used) / 3, quota / 256);
  return std::max((ceiling - used) / 2, quota / 64);
}

// Deletions must not run far beyond the threshold before a measurement shows it.
bool DeletionBudget::spend_freely(std::uint64_t bytes) {
  if (last_.used_bytes > last_.quota_bytes) return true;
  const std::uint64_t room = threshold_of(last_) - last_.used_bytes;
  if (unmeasured_bytes_ > std::max(room, last_.quota_bytes / 64)) return false;
  unmeasured_bytes_ += bytes;
  return true;
}

bool DeletionBudget::spend(std::uint64_t records) {
  if (!applies()) return spend_freely(records * kBytesPerDeletion);
  if (state_ == State::kIdle) {
    start_bytes_ = last_.used_bytes;
    portion_bytes_ = next_portion();
    spent_bytes_ = 0;
    enter(State::kOpen);
  }
  if (state_ != State::kOpen) return false;
  // The measured growth includes that by other nodes.
  if (std::max(spent_bytes_, growth()) >= portion_bytes_) {
    enter(State::kMeasuring);
    return false;
  }
  spent_bytes_ += records * kBytesPerDeletion;
  return true;
}

std::optional<Revision> DeletionBudget::awaited() const {
  return state_ == State::kCompacting ? std::optional(awaited_) : std::nullopt;
}

void DeletionBudget::note_compacted() {
  if (state_ == State::kCompacting) enter(State::kShrinking);
}

}  // namespace etcfs::cluster
