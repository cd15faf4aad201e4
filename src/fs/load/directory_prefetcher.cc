#include "fs/load/directory_prefetcher.h"

#include <algorithm>
#include <utility>

namespace etcfs::fs {
namespace {

constexpr std::size_t kBatchSize = 40;
constexpr std::size_t kMaxUnused = 600;

}  // namespace

bool DirectoryPrefetcher::prefetch_children(FamilyState& fam) {
  if (!SubdirectoryQueue::has_subdirectories(fam) || !fam.history.begin_walk(fam.names))
    return false;
  queue_.add(fam.family);
  d_.lifecycle.wake_workers();
  return unused_ < kMaxUnused;
}

void DirectoryPrefetcher::note_used(FamilyState& fam) {
  if (note_dropped(fam)) d_.lifecycle.wake_workers();
}

bool DirectoryPrefetcher::note_dropped(FamilyState& fam) {
  const bool prefetched = fam.history.take_prefetched();
  if (prefetched && unused_ > 0) unused_--;
  return prefetched;
}

void DirectoryPrefetcher::run() {
  for (;;) {
    d_.lifecycle.wait_for_work([&] { return !queue_.empty() && unused_ < kMaxUnused; });
    if (d_.lifecycle.stopping()) return;
    const std::vector<Family> batch =
        queue_.take(std::min(kBatchSize, d_.stream.limits().txn_ops / 3),
                    [this](Family f) { return !d_.cache.find_family(f); });
    if (batch.empty()) {
      rt::yield();
    } else {
      if (!acquire_free(batch, reading_mode())) return;
      for (auto f = batch.rbegin(); f != batch.rend(); ++f)  // the first one ends up on top
        if (FamilyState* fam = d_.cache.find_family(*f);
            fam && fam->names.loaded() && fam->history.mark_prefetched()) {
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

}  // namespace etcfs::fs
