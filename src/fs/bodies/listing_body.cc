#include "fs/bodies/listing_body.h"

#include "rt/wait_account.h"

namespace etcfs::fs {

Result<FamilyState*> ListingBody::open(Attempt& a, Ino ino) {
  if (a.is_removed(ino)) return static_cast<FamilyState*>(nullptr);
  FamilyState* dir = a.names(ino.family(), LockMode::kShared);
  if (!dir) {
    a.hint_all(ino.family(), LockMode::kShared);
    return Reason::kRetry;
  }
  if (!ino.is_directory()) return Reason::kNotDirectory;
  if (!dir->dir()) return d_.damage.affects(ino) ? Reason::kCorrupt : Reason::kStale;
  d_.walks.note_opened(*dir);
  return dir;
}

Result<FamilyState*> ListingBody::load(Attempt& a, Listing& listing) {
  FamilyState* const removed = nullptr;
  const Family family = listing.ino.family();
  ETCFS_CHECK(a.may_use(listing.ino));
  if (a.is_removed(listing.ino)) return removed;
  FamilyState* dir = a.names(family, LockMode::kShared);
  if (!dir) {
    if (!listing.tried_files) a.hint_all(family, LockMode::kShared);
    return Reason::kRetry;
  }
  if (!dir->dir() && d_.damage.affects(listing.ino)) return Reason::kCorrupt;
  if (!dir->dir()) return removed;
  const std::uint64_t next_cookie = dir->dir()->rec().next_cookie;
  ListingPosition& position = listing.position;
  if (!position.plausible(next_cookie)) return Reason::kInvalid;
  if (!position.by_name) {
    const bool may_page = listing.offset == 0 && next_cookie > meta::kFirstCookie &&
                          next_cookie < ListingPosition::kMaxEndByName;
    if (!a.complete(*dir, may_page)) return Reason::kRetry;
    if (may_page && d_.cache.is_paged(*dir))
      position = {0, next_cookie, /*by_name=*/true};
    else if (d_.cache.is_paged(*dir))
      dir->history.note_sorted();
  }
  listing.wants_files =
      listing.with_attributes && !listing.tried_files && a.usable(family).files.none();
  if (listing.wants_files) return Reason::kWouldBlock;
  if (listing.offset == 0 && !position.by_name && d_.prefetcher.prefetch_children(*dir) &&
      listing.with_attributes && !listing.waited_for_children)
    return Reason::kWouldBlock;
  dir->history.note_listed();
  return dir;
}

bool ListingBody::visit_dots(const InodeState& dir, ListingPosition at, const Visitor& take) {
  while (at.cookie < ListingPosition::kAfterDots) {
    const bool self = at.cookie++ == 0;
    const DirItem item{self ? "." : "..", self ? dir.ino : dir.rec().parent, FileType::kDirectory,
                       at.encode()};
    if (!take(item, nullptr)) return false;
  }
  return true;
}

bool ListingBody::visit(FamilyState& dir, std::uint64_t offset, const Visitor& take) {
  const Directory::Order& order = dir.names.in_order();
  const ListingPosition from = offset == 0 ? ListingPosition{0, dir.dir()->rec().next_cookie}
                                           : ListingPosition::decode(offset);
  if (!visit_dots(*dir.dir(), from, take)) return false;
  for (auto it = order.upper_bound(from.cookie); it != order.end() && it->first < from.end; ++it) {
    auto& [name, entry] = *it->second;
    const DirItem item{name, entry.ino, static_cast<FileType>(entry.type),
                       ListingPosition{it->first, from.end}.encode()};
    if (!take(item, &entry)) return false;
  }
  return true;
}

Result<void> ListingBody::fetch(Listing& listing) {
  if (listing.wants_files) {
    listing.tried_files = true;
    return d_.prefetcher.acquire_free({listing.ino.family()}, LockMode::kShared);
  }
  listing.waited_for_children = true;
  const rt::WaitScope wait_scope(rt::WaitCause::kEtcd);
  d_.prefetcher.wait_for_batch(20ms);
  return {};
}

}  // namespace etcfs::fs
