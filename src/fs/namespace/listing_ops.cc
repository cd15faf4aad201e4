#include "fs/namespace/listing_ops.h"

#include "fs/bodies/listing_position.h"
#include "fs/namespace/paged_listing.h"

namespace etcfs::fs {

Result<OpenReply> ListingOps::opendir(Ino ino) {
  return d_.router.run(
      {ino}, [](Router::Remote& remote) { return remote.opendir(); },
      [&] { return opendir_here(ino); });
}

Result<OpenReply> ListingOps::opendir_here(Ino ino) {
  if (ino == kRootIno && d_.mount_point.unreachable())
    return OpenReply{.handle = d_.opener.open(ino, 0, true).handle};
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<OpenReply> {
    a.allow_rerouting();
    ETCFS_TRY(FamilyState* const dir, d_.body.open(a, ino));
    if (!dir) return d_.opener.open(ino, 0, true);
    // A listing that the kernel may cache needs the lock, which would interrupt a service.
    const Handle handle = d_.router.is_served(ino.family()) ? d_.opener.open_direct_listing(ino)
                                                            : d_.opener.open(ino, 0, true).handle;
    return d_.kernel.reply_opendir(*dir, handle);
  });
}

Result<void> ListingOps::readdir(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill) {
  return d_.router.run(
      {ino}, [&](Router::Remote& remote) { return remote.readdir(offset, fill); },
      [&] { return readdir_here(ino, offset, plus, fill); });
}

Result<void> ListingOps::readdir_here(Ino ino, std::uint64_t offset, bool plus,
                                      const DirFiller& fill) {
  const auto take = [&](const DirItem& item, const DirEntry*) { return fill(item); };
  std::optional<PagedListing> paged;
  for (ListingBody::Listing listing{ino, offset, plus};;) {
    const Result<void> done = d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
      if (!paged) a.allow_rerouting();
      ETCFS_TRY(FamilyState* const dir, d_.body.load(a, listing));
      if (!dir) return {};
      if (!listing.position.by_name) {
        fill_from(*dir, offset, plus, fill);
        return {};
      }
      if (!paged && !ListingBody::visit_dots(*dir->dir(), listing.position, take)) return {};
      if (!paged) paged.emplace(d_.anchors, listing.position, fill);
      ETCFS_TRY(const bool ended, paged->run(a, *dir));
      if (ended) {
        d_.kernel.note_listed_to_end(*dir);
        d_.body.note_all_names_listed(*dir);
      }
      return {};
    });
    if (done || done.error() != Reason::kWouldBlock) return done;
    ETCFS_CHECK(d_.body.fetch(listing));
  }
}

void ListingOps::fill_from(FamilyState& dir, std::uint64_t offset, bool plus,
                           const DirFiller& fill) {
  const auto take = [&](DirItem item, const DirEntry* entry) {
    Entry full;
    const InodeRef inode = plus && entry ? d_.cache.find_locked(entry->ino) : nullptr;
    if (inode && inode->rec().nlink > 0 &&
        !d_.cache.uncommitted().affect(inode->ino, /*truncates=*/false)) {
      full = d_.kernel.reply_entry(dir, *entry, inode);
      item.entry = &full;
    }
    return fill(item);
  };
  if (ListingBody::visit(dir, offset, take)) d_.kernel.note_listed_to_end(dir);
}

}  // namespace etcfs::fs
