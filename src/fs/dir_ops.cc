// Listings. Offsets hold cookies: unique in the directory, never reused, so a listing goes on at
// the right place whatever happened meanwhile. 1 and 2 stand behind "." and "..".
#include <unistd.h>

#include "fs/impl.h"
#include "fs/namespace/listing_position.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

static ListingCache::Layout layout_of(const FamilyState& dir) {
  ListingCache::Layout layout(static_cast<std::size_t>(::getpagesize()));
  for (const std::string_view dots : {".", ".."}) layout.add(dots.size());
  for (const auto& [cookie, entry] : dir.order) layout.add(entry->first.size());
  return layout;
}

Result<OpenReply> Filesystem::opendir(Ino ino) {
  Impl& c = *impl_;
  if (ino == kRootIno && c.mount_point.unreachable())
    return OpenReply{.handle = c.opener.open(ino, 0, true).handle};
  return c.runner.run(Access::kRead, [&](Attempt& a) -> Result<OpenReply> {
    if (c.removed.contains(ino)) return c.opener.open(ino, 0, true);
    FamilyState* dir = a.names(ino.family(), LockMode::kShared);
    if (!dir) {
      a.hint(ino.family(), {LockMode::kShared, LockMode::kShared});
      return Reason::kRetry;
    }
    if (!ino.is_directory()) return Reason::kNotDirectory;
    if (!dir->dir) return c.damage.affects(ino) ? Reason::kCorrupt : Reason::kStale;
    OpenReply reply = c.opener.open(ino, 0, true);
    reply.cache_readdir = !dir->closing && c.opens.info(ino)->handles == 1;
    reply.keep_cache =
        reply.cache_readdir && dir->listing.open({dir->dir->rec.next_cookie, dir->entries.size()},
                                                 [dir] { return layout_of(*dir); });
    return reply;
  });
}

Result<void> Filesystem::releasedir(Ino, Handle handle) { return impl_->opener.close(handle); }

// Fills entries of a complete directory; attributes where their inode is at hand.
static void fill_from(Core& c, FamilyState& dir, std::uint64_t offset, bool plus,
                      const DirFiller& fill) {
  dir.keep_order();
  const Ino self = dir.dir->ino;
  const ListingPosition from =
      offset == 0 ? ListingPosition{0, dir.dir->rec.next_cookie} : ListingPosition::decode(offset);
  const auto after = [&](std::uint64_t cookie) {
    return ListingPosition{cookie, from.end}.encode();
  };
  if (from.cookie < 1 &&
      !fill({.name = ".", .ino = self, .type = FileType::kDirectory, .next_offset = after(1)}))
    return;
  if (from.cookie < 2 && !fill({.name = "..",
                                .ino = dir.dir->rec.parent,
                                .type = FileType::kDirectory,
                                .next_offset = after(2)}))
    return;
  for (auto it = dir.order.upper_bound(from.cookie); it != dir.order.end() && it->first < from.end;
       ++it) {
    auto& [name, entry] = *it->second;
    DirItem item{.name = name,
                 .ino = entry.ino,
                 .type = static_cast<FileType>(entry.type),
                 .next_offset = after(it->first)};
    Entry full;
    if (plus) {
      const InodeRef inode = c.cache.find_locked(entry.ino);
      if (inode && inode->rec.nlink > 0) {
        full = c.replies.entry_of(dir, entry, inode);
        item.entry = &full;
      }
    }
    if (!fill(item)) return;
  }
  dir.listing.note_listed();
}

Result<void> Filesystem::readdir(Ino ino, Handle, std::uint64_t offset, bool plus,
                                 const DirFiller& fill) {
  Impl& c = *impl_;
  bool tried_files = false, waited_ahead = false;
  for (;;) {
    std::vector<Family> want;
    bool ahead = false;
    ETCFS_CHECK(c.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
      if (c.removed.contains(ino)) return {};
      FamilyState* dir = a.names(ino.family(), LockMode::kShared);
      if (!dir) {
        if (!tried_files) a.hint(ino.family(), {LockMode::kShared, LockMode::kShared});
        return Reason::kRetry;
      }
      if (!dir->dir && c.damage.affects(ino)) return Reason::kCorrupt;
      if (!dir->dir) return {};  // removed elsewhere, so it was empty
      if (!ListingPosition::decode(offset).plausible(dir->dir->rec.next_cookie))
        return Reason::kInvalid;
      if (!a.complete(*dir)) return Reason::kRetry;
      if (plus && !tried_files && c.d.locks.usable(ino.family()).files.none()) {
        want.push_back(ino.family());  // only if it disturbs nobody
        return {};
      }
      if (offset == 0 && c.prefetcher.prefetch_children(*dir) && plus && !waited_ahead) {
        ahead = true;
        return {};
      }
      fill_from(c, *dir, offset, plus, fill);
      dir->listed_at = rt::now();
      return {};
    }));
    if (!want.empty()) {
      tried_files = true;
      ETCFS_CHECK(c.prefetcher.acquire_free(want, LockMode::kShared));
      continue;
    }
    if (!ahead) return {};
    waited_ahead = true;
    const rt::WaitScope wait_scope(rt::WaitCause::kEtcd);
    c.prefetcher.wait_for_batch(20ms);
  }
}

}  // namespace etcfs::fs
