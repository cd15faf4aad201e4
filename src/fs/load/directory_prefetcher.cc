#include "fs/load/directory_prefetcher.h"

#include <algorithm>
#include <utility>

namespace etcfs::fs {
namespace {

constexpr std::size_t kBatchSize = 40;
constexpr std::size_t kMaxUnused = 600;
constexpr std::size_t kEntriesPerYield = 10'000;

}  // namespace

bool DirectoryPrefetcher::prefetch_children(FamilyState& fam) {
  if (fam.walked || !fam.names_loaded || !fam.dir || fam.dir->rec.nlink <= 2) return false;
  fam.walked = true;
  stack_.push_back({fam.family, 0});
  d_.lifecycle.wake_workers();
  return unused_ < kMaxUnused;
}

void DirectoryPrefetcher::note_used(FamilyState& fam) {
  if (!fam.ahead) return;
  note_dropped(fam);
  d_.lifecycle.wake_workers();
}

void DirectoryPrefetcher::note_dropped(FamilyState& fam) {
  if (std::exchange(fam.ahead, false) && unused_ > 0) unused_--;
}

void DirectoryPrefetcher::run() {
  for (;;) {
    d_.lifecycle.wait_for_work([&] { return !stack_.empty() && unused_ < kMaxUnused; });
    if (d_.lifecycle.stopping()) return;
    const std::vector<Family> batch =
        next_batch(std::min(kBatchSize, d_.stream.limits().txn_ops / 3));
    if (batch.empty()) {
      rt::yield();
    } else {
      if (!acquire_free(batch, reading_mode())) return;
      for (auto f = batch.rbegin(); f != batch.rend(); ++f)  // the first one ends up on top
        if (FamilyState* fam = d_.cache.find_family(*f); fam && fam->names_loaded && !fam->ahead) {
          fam->ahead = true;
          unused_++;
          prefetch_children(*fam);
        }
    }
    batch_done_.notify_all();
  }
}

Result<void> DirectoryPrefetcher::acquire_free(const std::vector<Family>& families, LockMode mode) {
  auto r = d_.locks.acquire_ahead(families, {mode, mode});
  if (!r && (r.error() == Reason::kFenced || r.error() == Reason::kShutdown)) return r;
  return {};
}

std::vector<Family> DirectoryPrefetcher::next_batch(std::size_t limit) {
  std::vector<Family> batch;
  std::size_t looked_at = 0;
  while (!stack_.empty() && batch.size() < limit) {
    Position& place = stack_.back();
    FamilyState* dir = d_.cache.find_family(place.directory);
    if (!dir || !dir->names_loaded) {
      stack_.pop_back();
      continue;
    }
    dir->keep_order();
    auto it = dir->order.upper_bound(place.cookie);
    for (; it != dir->order.end() && batch.size() < limit && looked_at < kEntriesPerYield; ++it) {
      ++looked_at;
      place.cookie = it->first;
      const DirEntry& entry = it->second->second;
      if (entry.ino.is_directory() && !d_.cache.find_family(entry.ino.family()))
        batch.push_back(entry.ino.family());
    }
    if (it == dir->order.end()) stack_.pop_back();
    if (looked_at >= kEntriesPerYield) break;
  }
  return batch;
}

}  // namespace etcfs::fs
