#include "fs/load/directory_prefetcher.h"

#include <algorithm>
#include <utility>

namespace etcfs::fs {
namespace {

constexpr std::size_t kBatchSize = 40;
constexpr std::size_t kMaxUnused = 600;

}  // namespace

bool DirectoryPrefetcher::prefetch_children(FamilyState& fam) {
  if (fam.walked || !SubdirectoryQueue::has_subdirectories(fam)) return false;
  fam.walked = true;
  queue_.add(fam.family);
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

}  // namespace etcfs::fs
