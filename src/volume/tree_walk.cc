#include "volume/tree_walk.h"

#include <dirent.h>

#include <algorithm>

namespace etcfs::volume {
namespace {

struct PendingDirectory {
  std::size_t prefix_bytes = 0;
  WalkEntry entry;
  Ino counterpart;
};

// Returns the next part of a directory, and advances `position`, which is 0 after the last part.
Result<std::vector<WalkEntry>> list_part(const TreeWalk& walk, const PendingDirectory& directory,
                                         std::uint64_t& position) {
  constexpr std::size_t kPartEntries = 128 * kKiB;
  std::vector<WalkEntry> entries;
  const auto take = [&](const Manifest::Entry& found) -> Result<bool> {
    if (entries.size() == kPartEntries) return position = found.position, false;
    WalkEntry& entry = entries.emplace_back(
        WalkEntry{found.directory, std::string(found.name), found.dirent, directory.counterpart});
    if (directory.counterpart != Ino{}) {
      ETCFS_TRY(entry.other, walk.other->entry(directory.counterpart, entry.name));
    }
    return true;
  };
  ETCFS_CHECK(walk.manifest.list(directory.entry.dirent.ino, take, std::exchange(position, 0)));
  std::ranges::stable_sort(entries, {}, [](const WalkEntry& entry) { return entry.dirent.ino; });
  return entries;
}

}  // namespace

Result<void> walk_tree(const TreeWalk& walk) {
  // One path is shared by all levels. Otherwise memory would grow with the square of the depth.
  std::string path;
  std::vector<PendingDirectory> stack{{0, {.dirent = {.ino = walk.root}}, walk.other_root}};
  std::uint64_t visits_left = walk.manifest.table().records();
  while (!stack.empty()) {
    const PendingDirectory directory = std::move(stack.back());
    stack.pop_back();
    path.resize(directory.prefix_bytes);
    if (walk.enter) ETCFS_CHECK(walk.enter(std::make_shared<std::string>(path), directory.entry));
    if (!directory.entry.name.empty()) path += directory.entry.name + '/';
    const WalkPrefix prefix = std::make_shared<std::string>(path);
    const auto siblings = static_cast<std::ptrdiff_t>(stack.size());
    std::uint64_t position = 0;
    do {
      ETCFS_TRY(auto entries, list_part(walk, directory, position));
      for (WalkEntry& entry : entries) {
        if (visits_left-- == 0) return Reason::kCorrupt;
        ETCFS_TRY(const Ino counterpart, walk.visit(prefix, entry));
        if (entry.dirent.type == DT_DIR)
          stack.push_back({path.size(), std::move(entry), counterpart});
      }
    } while (position != 0);
    std::reverse(stack.begin() + siblings, stack.end());
  }
  return {};
}

}  // namespace etcfs::volume
