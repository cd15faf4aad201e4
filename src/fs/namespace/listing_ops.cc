#include "fs/namespace/listing_ops.h"

#include "fs/bodies/listing_position.h"
#include "fs/namespace/paged_listing.h"

namespace etcfs::fs {
namespace {

bool fill_dots(const InodeState& dir, ListingPosition at, const DirFiller& fill) {
  while (at.cookie < ListingPosition::kAfterDots) {
    const bool self = at.cookie++ == 0;
    if (!fill({.name = self ? "." : "..",
               .ino = self ? dir.ino : dir.rec().parent,
               .type = FileType::kDirectory,
               .next_offset = at.encode()}))
      return false;
  }
  return true;
}

}  // namespace

Result<OpenReply> ListingOps::opendir(Ino ino) {
  if (ino == kRootIno && d_.mount_point.unreachable())
    return OpenReply{.handle = d_.opener.open(ino, 0, true).handle};
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<OpenReply> {
    ETCFS_TRY(FamilyState* const dir, d_.body.open(a, ino));
    const OpenReply opened = d_.opener.open(ino, 0, true);
    return dir ? d_.kernel.reply_opendir(*dir, opened.handle) : opened;
  });
}

Result<void> ListingOps::readdir(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill) {
  std::optional<PagedListing> paged;
  for (ListingBody::Listing listing{ino, offset, plus};;) {
    const Result<void> done = d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
      ETCFS_TRY(FamilyState* const dir, d_.body.load(a, listing));
      if (!dir) return {};
      if (!listing.position.by_name) {
        fill_from(*dir, offset, plus, fill);
        return {};
      }
      if (!paged && !fill_dots(*dir->dir(), listing.position, fill)) return {};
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
  const Directory::Order& order = dir.names.in_order();
  const ListingPosition from = offset == 0 ? ListingPosition{0, dir.dir()->rec().next_cookie}
                                           : ListingPosition::decode(offset);
  const auto after = [&](std::uint64_t cookie) {
    return ListingPosition{cookie, from.end}.encode();
  };
  if (!fill_dots(*dir.dir(), from, fill)) return;
  for (auto it = order.upper_bound(from.cookie); it != order.end() && it->first < from.end; ++it) {
    auto& [name, entry] = *it->second;
    DirItem item{.name = name,
                 .ino = entry.ino,
                 .type = static_cast<FileType>(entry.type),
                 .next_offset = after(it->first)};
    Entry full;
    if (plus) {
      const InodeRef inode = d_.cache.find_locked(entry.ino);
      if (inode && inode->rec().nlink > 0) {
        full = d_.kernel.reply_entry(dir, entry, inode);
        item.entry = &full;
      }
    }
    if (!fill(item)) return;
  }
  d_.kernel.note_listed_to_end(dir);
}

}  // namespace etcfs::fs
