#include "volume/changes/tree_check.h"

#include <dirent.h>
#include <fmt/format.h>
#include <sys/stat.h>

#include <algorithm>

#include "rt/pacer.h"

namespace etcfs::volume {
namespace {

Err bad_tree(Ino ino, std::string_view what) {
  return Err(Reason::kCorrupt, fmt::format("inode {} {}", ino.v, what));
}

}  // namespace

Result<void> TreeCheck::add_entry(Ino directory, std::string_view name,
                                  const meta::Dirent& dirent) {
  if (!directory.is_directory()) return bad_tree(directory, "has entries, but is no directory");
  if (listed_.empty() || listed_.back() != directory) listed_.push_back(directory);
  if (name == meta::kSnapshotsName && has_reserved_name_ == Ino{}) has_reserved_name_ = directory;
  links_.push({dirent.ino, directory, dirent.type});
  return {};
}

Result<void> TreeCheck::add_inode(Ino ino, const meta::Inode& inode) {
  const bool is_root = directories_.empty(), is_directory = S_ISDIR(inode.mode);
  if (is_directory != ino.is_directory() || (is_root && !is_directory) ||
      (!S_ISREG(inode.mode) && !inode.extents.empty()))
    return bad_tree(ino, "has the wrong type");
  if (!links_.empty() && links_.top().target < ino)
    return bad_tree(links_.top().target, "has an entry, but does not exist");
  std::uint32_t count = 0;
  for (; !links_.empty() && links_.top().target == ino; links_.pop(), ++count) {
    const Link& link = links_.top();
    if (link.type != IFTODT(inode.mode) || (is_directory && link.directory != inode.parent))
      return bad_tree(ino, "does not match its entry");
  }
  if (inode.nlink == 0 || count != (is_root ? 0 : is_directory ? 1 : inode.nlink))
    return bad_tree(ino, fmt::format("has {} entries and {} links", count, inode.nlink));
  if (!is_directory) return {};
  directories_.push_back({ino, inode.parent, is_root});
  if (ino.family() == kRenameFamily || inode.birth_family < directories_[0].ino.family() ||
      inode.birth_family >= meta::kFirstViewFamily)
    return bad_tree(ino, "has a family outside its volume");
  return {};
}

TreeCheck::Directory* TreeCheck::find(Ino ino) {
  const auto found = std::ranges::lower_bound(directories_, ino, {}, &Directory::ino);
  return found != directories_.end() && found->ino == ino ? &*found : nullptr;
}

Result<void> TreeCheck::finish() {
  if (directories_.empty()) return Err(Reason::kCorrupt, "there is no root directory");
  if (!links_.empty()) return bad_tree(links_.top().target, "has an entry, but does not exist");
  if (has_reserved_name_ == directories_[0].ino)
    return bad_tree(has_reserved_name_, "has an entry with a reserved name");
  rt::Pacer pacer;
  for (const Ino ino : listed_) {
    pacer.step();
    if (!find(ino)) return bad_tree(ino, "has entries, but does not exist");
  }
  std::vector<Directory*> path;
  for (Directory& directory : directories_) {
    // Each parent has an entry, so it exists.
    for (Directory* at = &directory; !at->reached; at = find(at->parent)) {
      if (path.size() == directories_.size()) return bad_tree(at->ino, "is its own ancestor");
      path.push_back(at);
      pacer.step();
    }
    for (Directory* passed : std::exchange(path, {})) passed->reached = true;
  }
  return {};
}

}  // namespace etcfs::volume
