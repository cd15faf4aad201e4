#include "fs/file/extents/fragmented_ranges.h"

#include <algorithm>
#include <utility>

#include "rt/rt.h"

namespace etcfs::fs {

void FragmentedRanges::put(Range range, Entry entry) {
  const auto file = files_.find(range.file);
  const bool is_new = file == files_.end() || !file->second.ranges.contains(range.first);
  if (is_new && std::max(ranges_, files_.size()) >= kMaxRanges) return;
  Entry& known = files_[range.file].ranges[range.first];
  // Busy ranges under a snapshot would otherwise always come first.
  if (is_new || known.fragments != kPostponed) known = entry;
  ranges_ += is_new ? 1 : 0;
}

void FragmentedRanges::recount(Range range, ExtentView extents, Time changed) {
  const ExtentView::Refs inside = extents.in(range.first, range.first + kBlocks, kMaxFragments);
  // Checksums also divide contiguous data, but never that finely.
  const std::size_t fragments =
      inside.size() == kMaxFragments ? kMaxFragments : count_fragments(inside);
  if (fragments >= min_fragments_) put(range, {fragments, changed});
}

void FragmentedRanges::note(Ino file, ExtentView extents, std::span<const MapChange> changes) {
  if (changes.empty() || extents.size() < min_fragments_) return;
  const Time now = rt::now();
  std::uint64_t last = UINT64_MAX;
  for (const MapChange& change : changes) {
    const std::uint64_t first = change.file_block - change.file_block % kBlocks;
    if (std::exchange(last, first) != first) recount({file, first}, extents, now);
  }
  if (const auto found = files_.find(file); found != files_.end()) found->second.changed = now;
}

void FragmentedRanges::note_moved(Ino file, ExtentView extents, std::uint64_t first,
                                  std::uint64_t end) {
  const auto found = files_.find(file);
  if (found == files_.end()) return;
  auto& ranges = found->second.ranges;
  for (auto range = ranges.lower_bound(first - first % kBlocks);
       range != ranges.end() && range->first < end; --ranges_)
    range = ranges.erase(range);
  if (end % kBlocks == 0 && !ranges.contains(end)) recount({file, end}, extents, Time::min());
}

void FragmentedRanges::postpone(Range range) { put(range, {kPostponed, rt::now()}); }

void FragmentedRanges::forget(Ino file) {
  if (const auto found = files_.extract(file)) ranges_ -= found.mapped().ranges.size();
}

std::vector<FragmentedRanges::Range> FragmentedRanges::take(const Due& due, std::size_t most) {
  std::erase_if(files_, [](const auto& item) { return item.second.ranges.empty(); });
  std::vector<std::pair<Entry, Range>> found;
  for (const auto& [ino, file] : files_)
    for (const auto& [first, entry] : file.ranges) {
      const bool is_due = entry.changed >= due.quiet_since
                              ? entry.fragments >= due.in_busy_range
                              : entry.fragments >= due.in_quiet_range ||
                                    entry.fragments == kPostponed || file.changed < due.quiet_since;
      if (is_due) found.push_back({entry, {ino, first}});
    }
  const auto last = found.begin() + static_cast<std::ptrdiff_t>(std::min(most, found.size()));
  std::ranges::partial_sort(found, last, {}, [](const auto& item) {
    const auto& [entry, range] = item;
    return std::tuple(kMaxFragments - entry.fragments, entry.changed, range.file, range.first);
  });
  std::vector<Range> taken;
  for (const auto& [entry, range] : std::span(found.begin(), last)) {
    ranges_ -= files_.at(range.file).ranges.erase(range.first);
    taken.push_back(range);
  }
  return taken;
}

}  // namespace etcfs::fs
