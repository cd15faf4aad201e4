#include "fs/volumes/directory_paths.h"

#include <set>

namespace etcfs::fs {

// The cache has the entry already if the client has just resolved the path.
Result<void> DirectoryPaths::find_link(Attempt& a, Ino directory) {
  ETCFS_TRY(const InodeRef inode, a.inode(directory, LockMode::kShared));
  const Ino parent = inode->rec().parent;
  FamilyState* above = a.names(parent.family(), LockMode::kShared);
  if (!above) return Reason::kRetry;
  for (const auto& [name, entry] : above->names.entries())
    if (entry.ino.is_directory()) links_.insert_or_assign(entry.ino, Link{parent, name});
  if (links_.contains(directory)) return {};
  return a.complete(*above) ? Reason::kCorrupt : Reason::kRetry;
}

Result<std::string> DirectoryPaths::path_of(Ino directory) {
  std::string path;
  std::set<Ino> visited;
  for (Ino at = directory; at != kRootIno; at = links_[at].parent) {
    if (!visited.insert(at).second) return Reason::kCorrupt;
    if (!links_.contains(at))
      ETCFS_CHECK(runner_.run(Access::kRead, [&](Attempt& a) { return find_link(a, at); }));
    path.insert(0, '/' + links_[at].name);
  }
  return path.empty() ? "/" : path;
}

}  // namespace etcfs::fs
