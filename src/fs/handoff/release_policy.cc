#include "fs/handoff/release_policy.h"

#include <algorithm>
#include <cstdint>
#include <vector>

namespace etcfs::fs {
namespace {

constexpr Nanos kBusyFor = 1s;
constexpr std::size_t kMaxDirtyFiles = 16;
constexpr std::size_t kMaxBusyRanges = 8, kMaxKeptRanges = 16;

// Covers sorted indices with few ranges, by closing the smallest gaps first.
FileModes ranges_over(const std::vector<std::uint32_t>& indices) {
  for (std::uint64_t gap = 1;; gap *= 2) {
    std::vector<meta::FileRange> ranges;
    for (std::uint32_t i : indices) {
      if (!ranges.empty() && i - ranges.back().last <= gap)
        ranges.back().last = i;
      else
        ranges.push_back({i, i, LockMode::kExclusive});
    }
    if (ranges.size() <= kMaxBusyRanges) return FileModes::of(ranges);
  }
}

void weaken(FileModes& keep, LockMode limit, const FileModes& exempt) {
  keep = FileModes::combine(keep, exempt, [limit](LockMode kept, LockMode e) {
    return e != LockMode::kNone ? kept : cluster::weaker(kept, limit);
  });
}

void release_range(FileModes& keep, std::uint32_t first, std::uint32_t last) {
  if (first > last) return;
  keep = FileModes::combine(
      keep, FileModes::range(first, last, LockMode::kExclusive),
      [](LockMode kept, LockMode r) { return r == LockMode::kNone ? kept : LockMode::kNone; });
}

}  // namespace

LockModes ReleasePolicy::choose_keep(Family f, const LockModes& held, const LockModes& most,
                                     const LockModes& asked, bool spread) const {
  const FamilyState* fam = d_.cache.find_family(f);
  LockModes keep = most;
  if (!fam) return keep;
  // A node that will create files also needs the unused indices.
  const bool creator = asked.names == LockMode::kExclusive && held.names == LockMode::kExclusive;
  if (creator && fam->allocates_here()) release_range(keep.files, fam->birth_next, kMaxIndex);
  if (asked.names == LockMode::kShared && asked.files.none()) share_with_reader(*fam, keep.files);
  if (!asked.files.none()) yield_idle_files(*fam, asked.files.strongest(), spread, keep.files);
  // The lock record must stay small. The lowest indices are the oldest.
  if (const auto ranges = keep.files.ranges(); ranges.size() > kMaxKeptRanges)
    release_range(keep.files, 0, ranges[ranges.size() - kMaxKeptRanges].first - 1);
  return keep;
}

// A reader of the directory will stat its files next. Files without a local writer are downgraded
// too, unless that needs much writeback.
void ReleasePolicy::share_with_reader(const FamilyState& fam, FileModes& keep) const {
  std::vector<std::uint32_t> written;
  std::size_t dirty = 0;
  for (const auto& [index, inode] : fam.files) {
    if (d_.opens.has_writers(inode->ino) || inode->writer_pins > 0 ||
        d_.advisory.held_here(inode->ino))
      written.push_back(index);
    else if (inode->is_regular() && d_.io.is_dirty(*inode))
      ++dirty;
  }
  if (dirty > kMaxDirtyFiles) return;
  std::sort(written.begin(), written.end());
  FileModes exempt = ranges_over(written);
  if (fam.allocates_here() && fam.birth_next <= kMaxIndex)
    exempt = merge(exempt, FileModes::range(fam.birth_next, kMaxIndex, LockMode::kExclusive));
  weaken(keep, LockMode::kShared, exempt);
}

// Idle files stay shared, so that the kernel keeps their pages, unless other nodes take one file
// after another.
void ReleasePolicy::yield_idle_files(const FamilyState& fam, LockMode asked, bool spread,
                                     FileModes& keep) const {
  std::vector<std::uint32_t> in_use;
  std::uint32_t last = 0;
  for (const auto& [index, inode] : fam.files) {
    last = std::max(last, index);
    if (busy(*inode)) in_use.push_back(index);
  }
  std::sort(in_use.begin(), in_use.end());
  const bool exclusive = asked == LockMode::kExclusive;
  weaken(keep, exclusive && spread ? LockMode::kNone : LockMode::kShared, ranges_over(in_use));
  if (exclusive && fam.files_complete)
    release_range(keep, std::max(last + 1, fam.birth_next), kMaxIndex);
}

bool ReleasePolicy::busy(const InodeState& inode) const {
  if (inode.pins > 0 || inode.used + kBusyFor > rt::now()) return true;
  if (inode.is_regular() && d_.io.is_dirty(inode)) return true;
  return d_.opens.has_writers(inode.ino) || d_.advisory.held_here(inode.ino);
}

}  // namespace etcfs::fs
