#include "fs/handoff/release_policy.h"

#include <algorithm>
#include <cstdint>
#include <vector>

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxBusyRanges = 8, kMaxKeptRanges = 32;

// Covers sorted indices with few ranges, by closing the smallest gaps first.
FileModes ranges_over(const std::vector<std::uint32_t>& indices,
                      std::size_t most = kMaxBusyRanges) {
  for (std::uint64_t gap = 1;; gap *= 2) {
    std::vector<meta::FileRange> ranges;
    for (std::uint32_t i : indices) {
      if (!ranges.empty() && i - ranges.back().last <= gap)
        ranges.back().last = i;
      else
        ranges.push_back({i, i, LockMode::kExclusive});
    }
    if (ranges.size() <= most) return FileModes::of(ranges);
  }
}

void weaken(FileModes& keep, LockMode limit, const FileModes& exempt) {
  keep = FileModes::combine(keep, exempt, [limit](LockMode kept, LockMode e) {
    return e != LockMode::kNone ? kept : cluster::weaker(kept, limit);
  });
}

FileModes unused_indices(const FamilyState& fam) {
  if (!fam.allocates_here() || fam.numbers.next() > kMaxIndex) return {};
  return FileModes::range(fam.numbers.next(), kMaxIndex, LockMode::kExclusive);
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
  // The other node may be about to remove the directory, and would never ask for the rest.
  if (held.names == LockMode::kShared && keep.names == LockMode::kNone &&
      fam->files.all().empty() && fam->files.pinned_deletions().empty())
    return {};
  // A node that will create files also needs the unused indices.
  if (asked.names == LockMode::kExclusive && fam->allocates_here()) {
    // Operations continue during the first part of a release. The files that they create stay here.
    const bool creating = held.names == LockMode::kExclusive && d_.sharing.is_steady(f);
    release_range(keep.files, fam->numbers.next() + (creating ? tuning_.late_creates : 0),
                  kMaxIndex);
  }
  if (asked.names == LockMode::kShared && asked.files.none()) share_with_reader(*fam, keep.files);
  if (keep.names == LockMode::kNone &&
      (spread ? d_.sharing.is_steady(f) : d_.sharing.moves_whole(f)))
    release_with_directory(*fam, keep.files);
  else if (!asked.files.none())
    yield_idle_files(*fam, asked.files.strongest(), spread, keep);
  // The lock record must stay small. The lowest indices are the oldest. Half of the ranges go at
  // once, so that few handoffs have to write files back.
  if (const auto ranges = keep.files.ranges(); ranges.size() > kMaxKeptRanges)
    release_range(keep.files, 0, ranges[ranges.size() - kMaxKeptRanges / 2].first - 1);
  return keep;
}

cluster::Pace ReleasePolicy::pace(Family f) const {
  if (!d_.sharing.is_steady(f)) return cluster::Pace::kOccasional;
  const FamilyState* fam = d_.cache.find_family(f);
  return fam && fam->pins.any() ? cluster::Pace::kInRequest : cluster::Pace::kSteady;
}

cluster::Pace ReleasePolicy::file_pace(Family f, const FileModes& files) const {
  const Time now = rt::now();
  cluster::Pace pace = cluster::Pace::kOccasional;
  for (const Ino ino : d_.opens.in_family(f)) {
    const cluster::Streak& streak = d_.opens.info(ino)->streak;
    const Nanos idle = streak.idle_time(now);
    if (files.at(ino.index()) == LockMode::kNone || !streak.is_busy(tuning_) ||
        idle >= tuning_.shortest_turn)
      continue;
    if (idle <= tuning_.idle_gap) return cluster::Pace::kInRequest;
    pace = cluster::Pace::kSteady;
  }
  return pace;
}

FileModes ReleasePolicy::files_in_io(const FamilyState& fam) const {
  std::vector<std::uint32_t> indices;
  for (const auto& [index, file] : fam.files.all())
    if (file->pins.any() || d_.io.is_dirty(*file)) indices.push_back(index);
  for (const InodeRef& file : fam.files.pinned_deletions())
    if (file->pins.any()) indices.push_back(file->ino.index());
  std::ranges::sort(indices);
  return ranges_over(indices, kMaxKeptRanges);
}

void ReleasePolicy::release_with_directory(const FamilyState& fam, FileModes& keep) const {
  std::vector<std::uint32_t> in_use;
  for (const Ino ino : d_.opens.in_family(fam.family)) {
    const OpenInfo& open = *d_.opens.info(ino);
    // Such a file will probably stay open during the next turns.
    const bool long_open = open.user_handles > 0 && open.since + 2 * tuning_.round <= rt::now();
    if (!ino.is_directory() && (open.writers > 0 || long_open || d_.advisory.held_here(ino)))
      in_use.push_back(ino.index());
  }
  weaken(keep, LockMode::kNone, merge(ranges_over(in_use), unused_indices(fam)));
}

// A reader of the directory will stat its files next. Files without a local writer are downgraded
// too, unless that needs much writeback.
void ReleasePolicy::share_with_reader(const FamilyState& fam, FileModes& keep) const {
  std::vector<std::uint32_t> written;
  std::size_t dirty = 0;
  for (const InodeState* inode : candidates(fam)) {
    if (has_writer(*inode))
      written.push_back(inode->ino.index());
    else if (d_.io.is_dirty(*inode))
      ++dirty;
  }
  if (dirty > tuning_.dirty_files) return;
  std::sort(written.begin(), written.end());
  weaken(keep, LockMode::kShared, merge(ranges_over(written), unused_indices(fam)));
}

// Idle files stay shared, so that the kernel keeps their pages, unless other nodes take one file
// after another. Those get all files that have no writer here and, unless they only read, no other
// use in progress.
void ReleasePolicy::yield_idle_files(const FamilyState& fam, LockMode asked, bool spread,
                                     LockModes& keep) const {
  std::vector<std::uint32_t> in_use;
  const std::uint32_t last = fam.files.all().empty() ? 0 : fam.files.all().rbegin()->first;
  const bool exclusive = asked == LockMode::kExclusive;
  for (const InodeState* inode : candidates(fam)) {
    if (spread ? has_writer(*inode) || (exclusive && is_active(*inode)) : busy(*inode))
      in_use.push_back(inode->ino.index());
  }
  std::sort(in_use.begin(), in_use.end());
  weaken(keep.files, exclusive && spread ? LockMode::kNone : LockMode::kShared,
         merge(ranges_over(in_use), unused_indices(fam)));
  if (exclusive && fam.files.complete() && keep.names != LockMode::kExclusive)
    release_range(keep.files, std::max(last + 1, fam.numbers.next()), kMaxIndex);
}

// The files that may be in use. Among many, only the newest and the open ones are examined.
std::vector<const InodeState*> ReleasePolicy::candidates(const FamilyState& fam) const {
  std::vector<const InodeState*> files;
  const FileTable::Inodes& all = fam.files.all();
  auto it = all.rbegin();
  for (; it != all.rend() && files.size() < d_.cache.limits().scanned_files; ++it)
    files.push_back(it->second.get());
  if (it == all.rend()) return files;
  for (const Ino ino : d_.opens.in_family(fam.family))
    if (const InodeRef file = fam.files.find(ino.index()); file && ino.index() <= it->first)
      files.push_back(file.get());
  return files;
}

bool ReleasePolicy::busy(const InodeState& inode) const {
  return inode.used_within(tuning_.recent) || is_active(inode) || has_writer(inode);
}

bool ReleasePolicy::is_active(const InodeState& inode) const {
  return inode.pins.any() || d_.io.is_dirty(inode) ||
         (inode.used_within(tuning_.recent) && d_.opens.open_by_user(inode.ino));
}

bool ReleasePolicy::has_writer(const InodeState& inode) const {
  return d_.opens.has_writers(inode.ino) || inode.pins.any_writer() ||
         d_.advisory.held_here(inode.ino);
}

}  // namespace etcfs::fs
