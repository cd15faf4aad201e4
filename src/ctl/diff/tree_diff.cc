// The first walk collects the entries of the old tree that the new one lacks. The second gives each
// entry of the new tree its predecessor: the same entry, a vanished one of the same inode, or the
// one that it has replaced. Vanished entries that are nobody's predecessor were removed.
#include "ctl/diff/tree_diff.h"

#include <dirent.h>

#include <algorithm>
#include <map>

#include "ctl/diff/same_file.h"

namespace etcfs::ctl::diff {
namespace {

using volume::Manifest;

struct Child {
  Ino directory;
  std::string name;
  meta::Dirent dirent;
};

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
    ETCFS_CHECK(walk(before_, &TreeDiff::note_if_vanished));
    ETCFS_TRY(const bool modified, differs(before_.root, after_.root));
    if (modified) changes_.push_back({PathChange::kModified, DT_DIR, ".", {}, true});
    ETCFS_CHECK(walk(after_, &TreeDiff::classify));
    for (auto& [key, entry] : vanished_)
      changes_.push_back({PathChange::kRemoved, entry.type, std::move(entry.path)});
    std::ranges::sort(changes_, [](const PathChange& a, const PathChange& b) {
      return std::tie(a.path, a.kind) < std::tie(b.path, b.kind);
    });
    return std::move(changes_);
  }

 private:
  // Takes an entry, its directory's path and that directory's predecessor. Returns the entry's
  // predecessor. 0 means none.
  using Visit = Result<Ino> (TreeDiff::*)(const Child&, const std::string& prefix, Ino former);
  using Key = std::tuple<Ino, Ino, std::string>;  // inode, directory, name
  struct Vanished {
    std::uint32_t type = 0;
    std::string path;
  };

  // The next part of a directory, in the order of the inodes' records. `position` is 0 after the
  // last part.
  static Result<std::vector<Child>> list(Manifest& manifest, Ino directory,
                                         std::uint64_t& position) {
    constexpr std::size_t kPartEntries = 128 * kKiB;
    std::vector<Child> children;
    const auto take = [&](const Manifest::Entry& entry) -> Result<bool> {
      if (children.size() == kPartEntries) return position = entry.position, false;
      children.push_back({directory, std::string(entry.name), entry.dirent});
      return true;
    };
    ETCFS_CHECK(manifest.list(directory, take, std::exchange(position, 0)));
    std::ranges::stable_sort(children, {}, [](const Child& child) { return child.dirent.ino; });
    return children;
  }

  Result<void> walk(Side side, Visit visit) {
    // One path is shared by all levels. Otherwise memory would grow with the square of the depth.
    struct Pending {
      std::size_t prefix_bytes = 0;
      std::string name;  // with its final slash
      Ino ino, former;
    };
    std::string prefix;
    std::vector<Pending> stack{{0, {}, side.root, before_.root}};
    const std::uint64_t limit = done_ + side.manifest.table().records();  // ends a cycle
    while (!stack.empty()) {
      const Pending directory = std::move(stack.back());
      stack.pop_back();
      prefix.replace(directory.prefix_bytes, std::string::npos, directory.name);
      std::uint64_t position = 0;
      do {
        ETCFS_TRY(const auto children, list(side.manifest, directory.ino, position));
        for (const Child& child : children) {
          if (++done_ > limit) return Reason::kCorrupt;
          ETCFS_CHECK(on_entries_(done_));
          ETCFS_TRY(const Ino former, (this->*visit)(child, prefix, directory.former));
          if (child.dirent.type == DT_DIR)
            stack.push_back({prefix.size(), child.name + '/', child.dirent.ino, former});
        }
      } while (position != 0);
    }
    return {};
  }

  Result<Ino> note_if_vanished(const Child& child, const std::string& prefix, Ino) {
    if (share_inodes_) {
      ETCFS_TRY(const auto now, after_.manifest.entry(child.directory, child.name));
      if (now && now->ino == child.dirent.ino) return Ino{};
    }
    vanished_[{child.dirent.ino, child.directory, child.name}] = {child.dirent.type,
                                                                  prefix + child.name};
    return Ino{};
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

  Result<Ino> classify(const Child& child, const std::string& prefix, Ino former) {
    const auto [ino, type, cookie] = child.dirent;
    const auto source = vanished_.lower_bound({ino, Ino{}, ""});
    const bool moved =
        share_inodes_ && source != vanished_.end() && std::get<0>(source->first) == ino;
    std::optional<meta::Dirent> old;
    if (former != Ino{}) {
      ETCFS_TRY(old, before_.manifest.entry(former, child.name));
    }
    ETCFS_TRY(const bool stays, old ? continues(*old, child, moved) : false);
    if (stays) {
      vanished_.erase({old->ino, former, child.name});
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
