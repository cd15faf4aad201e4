#include "fs/load/family_trimmer.h"

#include <algorithm>

namespace etcfs::fs {
namespace {

constexpr std::size_t kFilesPerSlice = 1024;
constexpr Nanos kFileIdleTime = 200ms;
constexpr Nanos kListingPause = 10s;

}  // namespace

std::vector<Family> FamilyTrimmer::least_recently_used() const {
  std::vector families(d_.cache.large_families().begin(), d_.cache.large_families().end());
  std::ranges::stable_sort(
      families, {}, [this](Family f) { return d_.cache.find_family(f)->history.last_used(); });
  return families;
}

// stored_by() does not cover the records of external extents.
bool FamilyTrimmer::is_idle(const InodeState& file, Time since) const {
  return !file.gone() && !file.pins.any() && file.last_used() <= since &&
         file.stored_by() <= d_.stream.last_committed() && !file.has_unstored_times() &&
         file.rec().nlink > 0 && !file.rec().external_extents && !d_.io.is_dirty(file) &&
         !d_.opens.is_open(file.ino);
}

bool FamilyTrimmer::trim_slice(Family f, meta::FileRange& range,
                               const std::function<bool(const InodeState&)>& chosen) {
  const FamilyState* fam = d_.cache.find_family(f);
  if (!fam || d_.cache.borrows(f) || d_.stream.fenced() || d_.lifecycle.stopping()) return false;
  const Time since = rt::now() - kFileIdleTime;
  std::vector<InodeRef> idle;
  std::size_t seen = 0;
  for (auto it = fam->files.all().lower_bound(range.first);
       it != fam->files.all().end() && it->first <= range.last && seen < kFilesPerSlice;
       ++it, ++seen) {
    range.first = it->first + 1;
    if (chosen(*it->second) && is_idle(*it->second, since)) idle.push_back(it->second);
  }
  if (!idle.empty()) d_.kernel.evict(idle);
  for (const InodeRef& file : idle) {
    const bool shared = file.use_count() > 2;  // beyond the cache and `idle`
    if (shared || d_.stream.fenced() || !is_idle(*file, since) || !d_.kernel.let_go(*file))
      continue;
    if (file->is_regular()) d_.io.drop(*file);
    d_.cache.forget_file(d_.cache.family(f), *file, d_.loader.is_loading(f));
  }
  if (seen < kFilesPerSlice) return false;
  rt::yield_to_all();
  return true;
}

void FamilyTrimmer::limit_files(std::size_t cached_inodes) {
  for (const Family f : least_recently_used()) {
    const auto has_excess = [&] {
      const FamilyState* fam = d_.cache.find_family(f);
      return d_.cache.inode_count() > cached_inodes && fam && d_.cache.has_many_files(*fam) &&
             !d_.cache.is_releasing(f);
    };
    meta::FileRange rest{1, kMaxIndex, LockMode::kNone};
    while (has_excess() && trim_slice(f, rest, [](const InodeState&) { return true; })) continue;
  }
}

void FamilyTrimmer::before_release(const FamilyState& fam, const LockRelease& release) {
  if (release.single_files || !d_.cache.has_many_files(fam)) return;
  // The kernel keeps the pages of a file that stays shared.
  const auto chosen = [&](const InodeState& file) {
    return release.keep.files.at(file.ino.index()) == LockMode::kNone ||
           !KernelCoherence::has_cached_pages(file);
  };
  for (meta::FileRange rest : release.lowered.ranges())
    while (trim_slice(fam.family, rest, chosen)) continue;
}

std::size_t FamilyTrimmer::name_bytes() const {
  std::size_t bytes = 0;
  for (const Family f : d_.cache.large_families()) bytes += d_.cache.find_family(f)->names.bytes();
  return bytes;
}

void FamilyTrimmer::limit_names() {
  const std::size_t limit = d_.cache.limits().name_bytes, target = limit / 4 * 3;
  if (name_bytes() <= limit) return;
  for (const Family f : least_recently_used()) {
    FamilyState* fam = d_.cache.find_family(f);
    if (!fam || !fam->dir() || name_bytes() <= target) continue;
    // A listing by cookie would load everything again for its next reply.
    const auto needs_all = [&] {
      return d_.loader.is_loading(f) || rt::now() < fam->history.sorted_at() + kListingPause;
    };
    if (needs_all()) continue;
    fam->names.begin_trim();
    const bool committed = d_.stream.sync().has_value();
    for (fam = d_.cache.find_family(f); fam; fam = d_.cache.find_family(f)) {
      if (!committed || name_bytes() <= target || needs_all() || !fam->names.trim_some()) break;
      rt::yield_to_all();
    }
    if (fam) fam->names.end_trim();
  }
}

}  // namespace etcfs::fs
