#include "sim/fakes/sim_backend.h"

#include <algorithm>
#include <utility>

namespace etcfs::sim {
namespace {

constexpr std::size_t kLeafHeaderBytes = 16, kVersionOverheadBytes = 48;
constexpr std::size_t kCompactionBatch = 1000, kLeastLeafKeys = 2;

}  // namespace

std::size_t SimBackend::Leaf::bytes() const {
  std::size_t sum = kLeafHeaderBytes;
  for (const auto& version : versions) sum += version->bytes;
  return sum;
}

void SimBackend::append(const std::string& key, std::size_t value_bytes, std::int64_t revision,
                        bool deleted) {
  appended_.push_back(std::make_shared<Version>(
      Version{kVersionOverheadBytes + key.size() + value_bytes, deleted ? revision : INT64_MAX}));
  if (const auto old = newest_.extract(key)) old.mapped()->obsolete_at = revision;
  if (!deleted) newest_[key] = appended_.back();
}

void SimBackend::store(Leaf& leaf) {
  pending_.push_back(leaf.pages);
  const std::size_t count = (leaf.bytes() + kPageBytes - 1) / kPageBytes;
  leaf.pages = {std::min(free_.find(std::string(count, 'f')), free_.size()), count};
  free_.replace(leaf.pages.first, count, count, 'u');
  used_pages_ += count;
}

void SimBackend::store_appended() {
  if (appended_.empty()) return;
  if (leaves_.empty()) leaves_.emplace_back();
  std::size_t bytes = leaves_.back().bytes();
  for (auto& version : std::exchange(appended_, {})) {
    if (leaves_.back().versions.size() >= kLeastLeafKeys &&
        bytes + version->bytes > kPageBytes / 10 * 9) {
      store(leaves_.back());
      bytes = leaves_.emplace_back().bytes();
    }
    bytes += version->bytes;
    leaves_.back().versions.push_back(std::move(version));
  }
  store(leaves_.back());
}

void SimBackend::compact_batch() {
  if (cursor_ == leaves_.end()) {
    compacted_ = requested_;
    cursor_ = leaves_.begin();
  }
  const auto obsolete = [this](const auto& version) { return version->obsolete_at <= compacted_; };
  Leaf rest;  // too small for a leaf of its own
  for (std::size_t seen = 0;
       cursor_ != leaves_.end() && (seen < kCompactionBatch || !rest.versions.empty());) {
    auto& versions = cursor_->versions;
    seen += versions.size();
    if (std::erase_if(versions, obsolete) == 0 && rest.versions.empty()) {
      ++cursor_;
      continue;
    }
    versions.insert(versions.begin(), rest.versions.begin(), rest.versions.end());
    rest = {};
    if (cursor_->bytes() > kPageBytes / 4 || std::next(cursor_) == leaves_.end()) {
      store(*cursor_++);
      continue;
    }
    pending_.push_back(cursor_->pages);
    rest = std::move(*cursor_);
    cursor_ = leaves_.erase(cursor_);
  }
}

void SimBackend::commit() {
  if (appended_.empty() && !compacting()) return;
  const std::vector<Pages> released = std::exchange(pending_, {});
  for (const auto [first, count] : released) {
    free_.replace(first, count, count, 'f');
    used_pages_ -= count;
  }
  store_appended();
  if (compacting()) compact_batch();
}

void SimBackend::defragment() {
  do commit();
  while (compacting());
  for (const Leaf& leaf : leaves_)
    appended_.insert(appended_.end(), leaf.versions.begin(), leaf.versions.end());
  leaves_.clear();
  pending_.clear();
  free_.resize(kFixedPages);
  used_pages_ = kFixedPages;
  store_appended();
}

}  // namespace etcfs::sim
