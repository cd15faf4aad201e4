#include "fs/namespace/paged_listing.h"

namespace etcfs::fs {
namespace {
constexpr int kEntriesPerAttempt = 16'384;
}  // namespace

Result<void> PagedListing::find_start(Ino directory) {
  ETCFS_TRY(next_, anchors_.name_of(directory, from_.cookie));
  return {};
}

bool PagedListing::add(std::string_view name, const DirEntry& entry, std::uint64_t next) {
  added_ = true;
  return fill_({.name = name,
                .ino = entry.ino,
                .type = static_cast<FileType>(entry.type),
                .next_offset = ListingPosition{next, from_.end, /*by_name=*/true}.encode()});
}

Result<bool> PagedListing::run(Attempt& a, FamilyState& dir) {
  const Ino self = dir.dir()->ino;
  if (from_.cookie == ListingPosition::kAfterNames) return true;
  if (!next_ && from_.cookie > ListingPosition::kAfterDots) {
    a.need_task([this, self] { return find_start(self); });
    return Reason::kRetry;
  }
  if (!next_) {
    // The cookie of an entry that a crash loses is given out again, so it must not be an anchor.
    next_.emplace();
    a.need_commit(dir.dir()->stored_by());
    return Reason::kRetry;
  }
  const std::string start = *next_;
  const bool cached = a.entries_from(dir, start);
  // An entry that was created since the listing began is left out, and a damaged one is not.
  const auto cookie_of = [&dir](const DirEntry& entry) {
    return entry.cookie < dir.dir()->rec().next_cookie ? entry.cookie : 0;
  };
  const DirEntry* previous = nullptr;
  if (!waiting_.empty()) {
    const auto found = a.existing(dir, waiting_);
    if (!found && found.error() == Reason::kRetry) return Reason::kRetry;
    previous = found && cookie_of(**found) < from_.end ? *found : nullptr;
  }
  if (!cached) return Reason::kRetry;

  const std::string_view gap = dir.names.known().gap_from(start);
  const Directory::Entries& entries = dir.names.entries();
  const auto end = entries.lower_bound(gap);
  auto it = entries.lower_bound(start);
  for (int seen = 0; it != end && seen < kEntriesPerAttempt; ++it, ++seen) {
    const auto& [name, entry] = *it;
    const std::uint64_t cookie = cookie_of(entry);
    if (cookie >= from_.end) continue;
    if (previous && !add(waiting_, *previous, anchors_.remember(self, cookie, name))) return false;
    waiting_ = name;
    previous = &entry;
  }
  if (it == end && gap >= NameRanges::end_of_names())
    return !previous || add(waiting_, *previous, ListingPosition::kAfterNames);
  if (added_) return false;  // the lock could be released during a wait
  next_ = it == end ? gap : it->first;
  a.need_yield();
  return Reason::kRetry;
}

}  // namespace etcfs::fs
