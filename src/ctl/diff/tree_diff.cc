// The first walk collects the entries of the old tree that the new one lacks. The second gives each
// entry of the new tree its predecessor: the same entry, a vanished one of the same inode, or the
// one that it has replaced. Vanished entries that are nobody's predecessor were removed.
#include "ctl/diff/tree_diff.h"

#include <dirent.h>

#include <algorithm>
#include <map>

#include "ctl/diff/same_file.h"
#include "volume/tree_walk.h"

namespace etcfs::ctl::diff {
namespace {

using Child = volume::WalkEntry;

// A clone, a rollback and a restore number the inodes anew. A received snapshot has the numbers of
// another filesystem, which may happen to be in use here. Then only paths can be compared.
bool have_same_numbering(const Side& a, const Side& b) {
  return a.root == b.root && a.record.numbering == b.record.numbering;
}

class TreeDiff {
 public:
  TreeDiff(block::Device& device, Side before, Side after, const OnEntries& on_entries)
      : reader_(device), before_(before), after_(after), on_entries_(on_entries) {}

  Result<std::vector<PathChange>> run() {
    ETCFS_CHECK(walk(before_, after_, share_inodes_, &TreeDiff::note_if_vanished));
    ETCFS_TRY(const bool modified, differs(before_.root, after_.root));
    if (modified) changes_.push_back({PathChange::kModified, DT_DIR, ".", {}, true});
    ETCFS_CHECK(walk(after_, before_, true, &TreeDiff::classify));
    for (auto& [key, entry] : vanished_)
      changes_.push_back({PathChange::kRemoved, entry.type, std::move(entry.path)});
    std::ranges::sort(changes_, [](const PathChange& a, const PathChange& b) {
      return std::tie(a.path, a.kind) < std::tie(b.path, b.kind);
    });
    return std::move(changes_);
  }

 private:
  // Takes an entry and its directory's path. Returns the entry's counterpart, or 0.
  using Visit = Result<Ino> (TreeDiff::*)(const Child&, const std::string& prefix);
  using Key = std::tuple<Ino, Ino, std::string>;  // inode, directory, name
  struct Vanished {
    std::uint32_t type = 0;
    std::string path;
  };

  Result<void> walk(Side side, Side other, bool compares, Visit visit) {
    const auto count = [&](const volume::WalkPrefix& prefix, const Child& child) -> Result<Ino> {
      ETCFS_CHECK(on_entries_(++done_));
      return (this->*visit)(child, *prefix);
    };
    return volume::walk_tree(
        {side.manifest, side.root, &other.manifest, compares ? other.root : Ino{}, count});
  }

  Result<Ino> note_if_vanished(const Child& child, const std::string& prefix) {
    const Ino ino = child.dirent.ino;
    if (!child.other || child.other->ino != ino)
      vanished_[{ino, child.directory, child.name}] = {child.dirent.type, prefix + child.name};
    return share_inodes_ ? ino : Ino{};
  }

  // Whether `old`, which had the child's place, is the same file or has been replaced by it.
  Result<bool> continues(const meta::Dirent& old, const Child& child, bool moved_here) {
    if (old.type != child.dirent.type) return false;
    if (!share_inodes_ || old.ino == child.dirent.ino) return true;
    if (moved_here) return false;
    // A file that still exists may have been renamed, and that takes its vanished entry.
    ETCFS_TRY(const auto survivor, after_.manifest.inode(old.ino));
    return !survivor;
  }

  Result<Ino> classify(const Child& child, const std::string& prefix) {
    const auto [ino, type, cookie] = child.dirent;
    const auto source = vanished_.lower_bound({ino, Ino{}, ""});
    const bool moved =
        share_inodes_ && source != vanished_.end() && std::get<0>(source->first) == ino;
    const std::optional<meta::Dirent>& old = child.other;
    ETCFS_TRY(const bool stays, old ? continues(*old, child, moved) : false);
    if (stays) {
      vanished_.erase({old->ino, child.other_directory, child.name});
      ETCFS_TRY(const bool modified, differs(old->ino, ino));
      if (modified)
        changes_.push_back({PathChange::kModified, type, prefix + child.name, {}, true});
      return old->ino;
    }
    if (!moved) {
      changes_.push_back({PathChange::kAdded, type, prefix + child.name});
      return Ino{};
    }
    ETCFS_TRY(const bool modified, differs(ino, ino));
    changes_.push_back({PathChange::kRenamed, type, prefix + child.name,
                        std::move(source->second.path), modified});
    vanished_.erase(source);
    return ino;
  }

  Result<bool> differs(Ino old_ino, Ino new_ino) {
    ETCFS_TRY(const auto old_inode, before_.manifest.inode(old_ino));
    ETCFS_TRY(const auto new_inode, after_.manifest.inode(new_ino));
    if (!old_inode || !new_inode) return Reason::kCorrupt;
    const Result<bool> same = same_file(reader_, *old_inode, *new_inode);
    if (same) return !*same;
    // A damaged file differs from the copy that has replaced it.
    return same.error() == Reason::kChecksum ? Result<bool>(true) : same;
  }

  const block::ExtentReader reader_;
  const Side before_, after_;
  const bool share_inodes_ = have_same_numbering(before_, after_);
  const OnEntries& on_entries_;
  std::uint64_t done_ = 0;
  std::map<Key, Vanished> vanished_;
  std::vector<PathChange> changes_;
};

}  // namespace

Result<std::vector<PathChange>> compare_trees(block::Device& device, Side before, Side after,
                                              const OnEntries& on_entries) {
  return TreeDiff(device, before, after, on_entries).run();
}

}  // namespace etcfs::ctl::diff
