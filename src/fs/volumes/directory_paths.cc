#include "fs/volumes/directory_paths.h"

namespace etcfs::fs {

// A small directory has the entry in the cache if the client has just resolved the path. A large
// one is searched in slices, between which a rename can move the entry behind the search.
Result<void> DirectoryPaths::find_link(Attempt& a, Ino directory, Search& search) {
  constexpr std::size_t kEntriesPerAttempt = 8192;
  ETCFS_TRY(const InodeRef inode, a.inode(directory, LockMode::kShared));
  const Ino parent = inode->rec().parent;
  FamilyState* above = a.names(parent.family(), LockMode::kShared);
  if (!above) return Reason::kRetry;
  if (search.next.empty()) search.changed = inode->rec().ctime;
  const Directory::Entries& entries = above->names.entries();
  auto next = entries.lower_bound(search.next);
  for (std::size_t n = 0; next != entries.end() && n < kEntriesPerAttempt; ++next, ++n)
    if (const auto& [name, entry] = *next; entry.ino.is_directory())
      links_.insert_or_assign(entry.ino, NameLink{parent, name});
  if (links_.contains(directory)) return {};
  if (!a.entries_from(*above, search.next)) return Reason::kRetry;
  const std::string_view gap = above->names.known().gap_from(search.next);
  search.next = next != entries.end() && next->first < gap ? next->first : gap;
  if (search.next >= NameRanges::end_of_names()) {
    if (search.changed == inode->rec().ctime) return Reason::kCorrupt;
    search.next.clear();
  }
  a.need_yield();
  return Reason::kRetry;
}

Result<std::string> DirectoryPaths::path_of(Ino directory) {
  const auto link_of = [this](Ino at) -> Result<std::optional<NameLink>> {
    Search search;
    const auto find = [&](Attempt& a) { return find_link(a, at, search); };
    if (!links_.contains(at)) ETCFS_CHECK(runner_.run(Access::kRead, find));
    return std::optional(links_[at]);
  };
  ETCFS_TRY(const WalkedPath path, try_walk_to_root(directory, link_of));
  if (path.unnamed) return Reason::kCorrupt;
  return path.text();
}

}  // namespace etcfs::fs
