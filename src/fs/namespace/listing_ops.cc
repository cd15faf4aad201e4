#include "fs/namespace/listing_ops.h"

#include <vector>

#include "fs/namespace/listing_position.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

Result<OpenReply> ListingOps::opendir(Ino ino) {
  if (ino == kRootIno && d_.mount_point.unreachable())
    return OpenReply{.handle = d_.opener.open(ino, 0, true).handle};
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<OpenReply> {
    if (d_.removed.contains(ino)) return d_.opener.open(ino, 0, true);
    FamilyState* dir = a.names(ino.family(), LockMode::kShared);
    if (!dir) {
      a.hint(ino.family(), {LockMode::kShared, LockMode::kShared});
      return Reason::kRetry;
    }
    if (!ino.is_directory()) return Reason::kNotDirectory;
    if (!dir->dir()) return d_.damage.affects(ino) ? Reason::kCorrupt : Reason::kStale;
    d_.walks.note_opened(*dir);
    return d_.kernel.reply_opendir(*dir, d_.opener.open(ino, 0, true).handle);
  });
}

Result<void> ListingOps::readdir(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill) {
  bool tried_files = false, waited_ahead = false;
  for (;;) {
    std::vector<Family> want;
    bool ahead = false;
    ETCFS_CHECK(d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
      if (d_.removed.contains(ino)) return {};
      FamilyState* dir = a.names(ino.family(), LockMode::kShared);
      if (!dir) {
        if (!tried_files) a.hint(ino.family(), {LockMode::kShared, LockMode::kShared});
        return Reason::kRetry;
      }
      if (!dir->dir() && d_.damage.affects(ino)) return Reason::kCorrupt;
      if (!dir->dir()) return {};  // removed elsewhere, so it was empty
      if (!ListingPosition::decode(offset).plausible(dir->dir()->rec.next_cookie))
        return Reason::kInvalid;
      if (!a.complete(*dir)) return Reason::kRetry;
      if (plus && !tried_files && d_.locks.usable(ino.family()).files.none()) {
        want.push_back(ino.family());  // only if the lock is free
        return {};
      }
      if (offset == 0 && d_.prefetcher.prefetch_children(*dir) && plus && !waited_ahead) {
        ahead = true;
        return {};
      }
      fill_from(*dir, offset, plus, fill);
      dir->history.note_listed();
      return {};
    }));
    if (!want.empty()) {
      tried_files = true;
      ETCFS_CHECK(d_.prefetcher.acquire_free(want, LockMode::kShared));
      continue;
    }
    if (!ahead) return {};
    waited_ahead = true;
    const rt::WaitScope wait_scope(rt::WaitCause::kEtcd);
    d_.prefetcher.wait_for_batch(20ms);
  }
}

void ListingOps::fill_from(FamilyState& dir, std::uint64_t offset, bool plus,
                           const DirFiller& fill) {
  const Directory::Order& order = dir.names.in_order();
  const Ino self = dir.dir()->ino;
  const ListingPosition from = offset == 0 ? ListingPosition{0, dir.dir()->rec.next_cookie}
                                           : ListingPosition::decode(offset);
  const auto after = [&](std::uint64_t cookie) {
    return ListingPosition{cookie, from.end}.encode();
  };
  if (from.cookie < 1 &&
      !fill({.name = ".", .ino = self, .type = FileType::kDirectory, .next_offset = after(1)}))
    return;
  if (from.cookie < 2 && !fill({.name = "..",
                                .ino = dir.dir()->rec.parent,
                                .type = FileType::kDirectory,
                                .next_offset = after(2)}))
    return;
  for (auto it = order.upper_bound(from.cookie); it != order.end() && it->first < from.end; ++it) {
    auto& [name, entry] = *it->second;
    DirItem item{.name = name,
                 .ino = entry.ino,
                 .type = static_cast<FileType>(entry.type),
                 .next_offset = after(it->first)};
    Entry full;
    if (plus) {
      const InodeRef inode = d_.cache.find_locked(entry.ino);
      if (inode && inode->rec.nlink > 0) {
        full = d_.kernel.reply_entry(dir, entry, inode);
        item.entry = &full;
      }
    }
    if (!fill(item)) return;
  }
  d_.kernel.note_listed_to_end(dir);
}

}  // namespace etcfs::fs
