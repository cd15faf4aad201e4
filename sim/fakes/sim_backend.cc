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

void SimBackend::split_and_store(Place leaf) {
  const Place end = std::next(leaf);
  const auto versions = std::exchange(leaf->versions, {});
  std::size_t left_bytes = Leaf{versions}.bytes();
  for (auto next = versions.begin(); next != versions.end();) {
    const auto keys_left = [&] { return static_cast<std::size_t>(versions.end() - next); };
    const bool splits = keys_left() > 2 * kLeastLeafKeys && left_bytes >= kPageBytes;
    std::size_t bytes = kLeafHeaderBytes;
    for (; next != versions.end(); ++next) {
      const bool filled = bytes + (*next)->bytes > kPageBytes / 10 * 9;
      if (splits && leaf->versions.size() >= kLeastLeafKeys &&
          (filled || keys_left() == kLeastLeafKeys + 1))
        break;
      bytes += (*next)->bytes;
      leaf->versions.push_back(*next);
    }
    left_bytes -= bytes - kLeafHeaderBytes;
    store(*leaf);
    if (next != versions.end()) leaf = leaves_.emplace(end);
  }
}

void SimBackend::store_appended() {
  if (appended_.empty()) return;
  if (leaves_.empty()) leaves_.emplace_back();
  auto& versions = leaves_.back().versions;
  versions.insert(versions.end(), appended_.begin(), appended_.end());
  appended_.clear();
  split_and_store(std::prev(leaves_.end()));
}

void SimBackend::compact_batch() {
  if (cursor_ == leaves_.end()) {
    compacted_ = requested_;
    cursor_ = leaves_.begin();
  }
  const auto obsolete = [this](const auto& version) { return version->obsolete_at <= compacted_; };
  std::vector<Place> changed;
  for (std::size_t seen = 0; cursor_ != leaves_.end() && seen < kCompactionBatch;) {
    Place leaf = cursor_++;
    seen += leaf->versions.size();
    if (std::erase_if(leaf->versions, obsolete) == 0) continue;
    const bool sparse = leaf->bytes() <= kPageBytes / 4 || leaf->versions.size() < kLeastLeafKeys;
    if (leaf->versions.empty() || (sparse && leaf != leaves_.begin())) {
      const Leaf rest = std::move(*leaf);
      pending_.push_back(rest.pages);
      leaves_.erase(leaf);
      if (rest.versions.empty()) continue;
      leaf = std::prev(cursor_);
      leaf->versions.insert(leaf->versions.end(), rest.versions.begin(), rest.versions.end());
    }
    if (changed.empty() || changed.back() != leaf) changed.push_back(leaf);
  }
  for (const Place leaf : changed) split_and_store(leaf);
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
