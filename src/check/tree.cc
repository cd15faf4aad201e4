// The tree: entries against inodes. One fault should give one finding: whatever hangs below a fault
// that has been reported is not reported again.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <unordered_map>

#include "check/check.h"

namespace etcfs::check {
namespace {

constexpr std::uint32_t kDirectoryType = 4;  // S_IFDIR >> 12

std::uint32_t type_of(const meta::Inode& inode) { return inode.mode >> 12 & 15; }
bool is_dir(const meta::Inode& inode) { return type_of(inode) == kDirectoryType; }

struct Links {
  std::uint64_t entries = 0;  // that name this inode
  Ino directory;              // where the first of them stands
  std::uint64_t subdirectories = 0;
};

class Tree {
 public:
  Tree(const Image& image, Findings& out)
      : image_(image), keys_(image.keys), out_(out), file_links_(image.inodes.size()) {}

  void check() {
    for (const auto& [directory, list] : image_.entries)
      if (!is_outside(directory))
        check_directory(directory, list);
      else if (list.front().dirent.ino == Ino(*image_.only_volume, 0))
        check_entry(directory, list.front());
    if (!image_.only_volume) check_root();
    for (const auto& [ino, inode] : image_.inodes) {
      check_inode_shape(keys_, ino, inode, out_);
      if (is_dir(inode)) directories_.push_back(ino);
      if (image_.orphans.contains(ino))
        check_orphan(ino, inode);
      else
        check_links(ino, inode);
    }
    for (Ino ino : image_.orphans)
      if (!image_.inodes.contains(ino) && !image_.broken.contains(keys_.inode(ino)))
        report(Code::kOrphanWithoutInode, keys_.orphan(ino), "there is no inode of that number");
    check_cycles();
    check_families();
    check_births();
  }

 private:
  void report(Code code, std::string key, std::string message) {
    out_.push_back({code, std::move(key), std::move(message)});
  }
  std::optional<meta::Inode> find(Ino ino) const { return image_.inodes.find(ino); }
  // In the image of one volume: the inode belongs to another, and has not been read.
  bool is_outside(Ino ino) const {
    return image_.only_volume && ino.family() != *image_.only_volume &&
           image_.volume_records.owner_of(ino.family()) != *image_.only_volume;
  }
  Links links_of(Ino ino, const meta::Inode& inode) const {
    if (!is_dir(inode)) return {.entries = file_links_[*image_.inodes.row_of(ino)]};
    const auto it = links_.find(ino);
    return it == links_.end() ? Links{} : it->second;
  }

  void check_directory(Ino directory, const std::vector<Entry>& list) {
    const auto inode = find(directory);
    const std::string first = keys_.dirent(directory, list.front().name);
    if (!inode) {
      if (!image_.broken.contains(keys_.inode(directory)))
        report(Code::kEntryNoDirectory, first,
               fmt::format("{} entries in directory {:016x}, which does not exist", list.size(),
                           directory.v));
    } else if (!is_dir(*inode)) {
      report(Code::kEntryNoDirectory, first,
             fmt::format("{} entries in inode {:016x}, which has mode {:o}", list.size(),
                         directory.v, inode->mode));
    } else {
      if (image_.orphans.contains(directory))
        report(Code::kEntryNoDirectory, first,
               fmt::format("{} entries in directory {:016x}, which was removed", list.size(),
                           directory.v));
      check_cookies(directory, *inode, list);
    }
    for (const Entry& entry : list) check_entry(directory, entry);
  }

  void check_cookies(Ino directory, const meta::Inode& inode, const std::vector<Entry>& list) {
    std::vector<std::pair<std::uint64_t, const Entry*>> cookies;
    cookies.reserve(list.size());
    for (const Entry& entry : list) {
      const std::uint64_t cookie = entry.dirent.cookie;
      cookies.emplace_back(cookie, &entry);
      if (cookie < meta::kFirstCookie || cookie >= inode.next_cookie)
        report(Code::kCookieRange, keys_.dirent(directory, entry.name),
               fmt::format("cookie {}, not within [{}, {})", cookie, meta::kFirstCookie,
                           inode.next_cookie));
    }
    std::stable_sort(cookies.begin(), cookies.end(),
                     [](const auto& a, const auto& b) { return a.first < b.first; });
    for (std::size_t i = 1; i < cookies.size(); ++i)
      if (cookies[i].first == cookies[i - 1].first)
        report(Code::kCookieDuplicate, keys_.dirent(directory, cookies[i].second->name),
               fmt::format("cookie {} is also that of '{}'", cookies[i].first,
                           printable(cookies[i - 1].second->name)));
  }

  void check_entry(Ino directory, const Entry& entry) {
    const Ino ino = entry.dirent.ino;
    const auto row = image_.inodes.row_of(ino);
    auto key = [&] { return keys_.dirent(directory, entry.name); };
    if (ino == kRootIno) {
      report(Code::kRootHasEntry, key(), "names the root directory");
      return;
    }
    const std::uint32_t type = row ? image_.inodes.type_in(*row) : 0;
    if (row && type != kDirectoryType)
      ++file_links_[*row];
    else if (Links& links = links_[ino]; links.entries++ == 0)
      links.directory = directory;
    if (is_outside(ino))
      report(Code::kEntryVolume, key(),
             fmt::format("names inode {:016x}, which is outside the volume's ranges", ino.v));
    if (!row && (is_outside(ino) || image_.broken.contains(keys_.inode(ino)))) {
      if (entry.dirent.type == kDirectoryType) ++links_[directory].subdirectories;
      return;
    }
    if (!row) {
      report(Code::kEntryWithoutInode, key(), fmt::format("names inode {:016x}", ino.v));
      return;
    }
    if (type == kDirectoryType) ++links_[directory].subdirectories;
    if (entry.dirent.type != type)
      report(Code::kEntryType, key(),
             fmt::format("type {}, but inode {:016x} has mode {:o}", entry.dirent.type, ino.v,
                         image_.inodes.at(ino).mode));
  }

  void check_root() {
    const auto root = find(kRootIno);
    const std::string key = keys_.inode(kRootIno);
    if (!root) {
      if (!image_.broken.contains(key)) report(Code::kRootMissing, key, "no such key");
    } else if (!is_dir(*root)) {
      report(Code::kRootMissing, key, fmt::format("has mode {:o}", root->mode));
    } else if (root->parent != kRootIno) {
      report(Code::kRootParent, key, fmt::format("its parent is {:016x}", root->parent.v));
    }
  }

  void check_orphan(Ino ino, const meta::Inode& inode) {
    const std::uint64_t entries = links_of(ino, inode).entries;
    if (entries != 0 || inode.nlink != 0 || ino == kRootIno)
      report(Code::kOrphanLinked, keys_.orphan(ino),
             fmt::format("the inode has nlink {} and {} entries", inode.nlink, entries));
  }

  void check_links(Ino ino, const meta::Inode& inode) {
    const Links links = links_of(ino, inode);
    if (ino != kRootIno && links.entries == 0 && !image_.volume_records.is_reclaimed_root(ino)) {
      report(Code::kInodeWithoutEntry, keys_.inode(ino), fmt::format("nlink is {}", inode.nlink));
      return;
    }
    const std::uint64_t expected = is_dir(inode) ? 2 + links.subdirectories : links.entries;
    if (inode.nlink != expected)
      report(Code::kLinkCount, keys_.inode(ino),
             fmt::format("nlink is {}, should be {}", inode.nlink, expected));
    if (!is_dir(inode) || ino == kRootIno) return;
    if (links.entries > 1)
      report(Code::kDirectoryTwice, keys_.inode(ino),
             fmt::format("{} entries name this directory", links.entries));
    else if (links.entries == 1 && inode.parent != links.directory)
      report(Code::kDirectoryParent, keys_.inode(ino),
             fmt::format("parent is {:016x}, its entry is in {:016x}", inode.parent.v,
                         links.directory.v));
  }

  // Every directory is followed upwards, each once. The way ends at the root, at a fault reported
  // above, or in itself.
  void check_cycles() {
    enum class Mark { kNew, kOnWay, kDone };
    std::unordered_map<Ino, Mark> marks;
    for (const Ino start : directories_) {
      std::vector<Ino> way;
      Ino at = start;
      while (at != kRootIno && marks[at] == Mark::kNew) {
        marks[at] = Mark::kOnWay;
        way.push_back(at);
        auto it = links_.find(at);
        if (it == links_.end() || it->second.entries == 0) break;
        at = it->second.directory;
        if (const auto up = find(at); !up || !is_dir(*up)) break;
      }
      if (at != kRootIno && marks[at] == Mark::kOnWay) report_cycle(way, at);
      for (Ino ino : way) marks[ino] = Mark::kDone;
    }
  }
  void report_cycle(const std::vector<Ino>& way, Ino at) {
    auto begin = std::find(way.begin(), way.end(), at);
    // A way that ended for another reason has its last directory marked, and is no cycle.
    auto it = links_.find(way.back());
    if (begin == way.end() || it == links_.end() || it->second.entries == 0 ||
        it->second.directory != at)
      return;
    report(Code::kDirectoryCycle, keys_.inode(*std::min_element(begin, way.end())),
           fmt::format("{} directories contain each other", way.end() - begin));
  }

  void check_families() {
    if (!image_.family_counter) {
      if (!image_.broken.contains(keys_.family_counter()))
        report(Code::kCounterMissing, keys_.family_counter(), "no such key");
      return;
    }
    const Family counter = *image_.family_counter;
    Family last{};
    auto check_one = [&](Family family, std::string_view what, std::string key) {
      if (family >= counter)
        report(Code::kFamilyBeyondCounter, std::move(key),
               fmt::format("{} {:010x}, the counter is at {:010x}", what, family.v, counter.v));
    };
    for (std::size_t row = 0; row < image_.inodes.size(); ++row) {
      const Ino ino = image_.inodes.ino_in(row);
      if (ino.family() != last && ino.family() >= counter)
        check_one(ino.family(), "family", keys_.inode(ino));
      else if (image_.inodes.type_in(row) == kDirectoryType)
        check_one(image_.inodes.at(ino).birth_family, "allocation family", keys_.inode(ino));
      last = ino.family();
    }
    for (const Holder& lock : image_.locks)
      if (lock.key.family >= counter && !image_.inodes.contains(Ino(lock.key.family, 0)))
        check_one(lock.key.family, "lock on family",
                  keys_.lock(lock.key.family, lock.key.node, lock.key.epoch));
  }

  void check_births() {
    std::map<Family, std::pair<Ino, std::uint32_t>>
        births;  // family -> who gives birth there, bound
    for (const Ino ino : directories_) {
      const meta::Inode inode = image_.inodes.at(ino);
      const Family family = inode.birth_family;
      auto bad = [&](std::string message) {
        report(Code::kBirthFamily, keys_.inode(ino), std::move(message));
      };
      if (family == kRenameFamily) {
        bad("allocates file numbers from no family");
      } else if (family != ino.family() && image_.inodes.contains(Ino(family, 0))) {
        bad(fmt::format("allocates in family {:010x}, which is another directory's", family.v));
      } else if (auto [it, fresh] = births.try_emplace(family, ino, inode.birth_bound); !fresh) {
        bad(fmt::format("allocates in family {:010x}, and so does {:016x}", family.v,
                        it->second.first.v));
      }
      if (inode.birth_bound == 0)
        report(Code::kBirthBound, keys_.inode(ino), "the inode allocation limit is 0");
    }
    for (std::size_t row = 0; row < image_.inodes.size(); ++row) {
      const Ino ino = image_.inodes.ino_in(row);
      auto it = births.find(ino.family());
      if (it == births.end() || it->second.second == 0 || ino.index() < it->second.second) continue;
      report(Code::kBirthBound, keys_.inode(ino),
             fmt::format("index {} is not below {}, the allocation limit of {:016x}", ino.index(),
                         it->second.second, it->second.first.v));
    }
  }

  const Image& image_;
  const meta::Keys& keys_;
  Findings& out_;
  std::vector<std::uint32_t> file_links_;  // by row of the inode table
  std::unordered_map<Ino, Links> links_;   // of directories
  std::vector<Ino> directories_;
};

}  // namespace

void check_inode_shape(const meta::Keys& keys, Ino ino, const meta::Inode& inode, Findings& out) {
  const std::uint32_t type = type_of(inode);
  auto bad = [&](std::string message) {
    out.push_back({Code::kInodeShape, keys.inode(ino), std::move(message)});
  };
  if (ino.family() == kRenameFamily) bad("family 0 has no inodes");
  if (is_dir(inode) != ino.is_directory() && ino != kRootIno)
    bad(fmt::format("mode {:o} at index {}", inode.mode, ino.index()));
  if (type == 10) {
    if (inode.symlink.empty() || inode.symlink.size() > 4095 ||
        inode.symlink.find('\0') != std::string::npos)
      bad(fmt::format("a symbolic link whose target has {} bytes, or a NUL byte",
                      inode.symlink.size()));
  } else if (!inode.symlink.empty()) {
    bad("a target, but no symbolic link");
  }
  if (inode.size != 0 && type != 8) bad("a size, but no regular file");
  if (inode.rdev != 0 && type != 2 && type != 6) bad("a device number, but no device");
  if (type != 8 && (!inode.extents.empty() || inode.external_extents))
    bad("extents, but no regular file");
  if (is_dir(inode) && inode.next_cookie < meta::kFirstCookie)
    bad(fmt::format("next_cookie is {}", inode.next_cookie));
  if (!is_dir(inode) && (inode.parent != Ino{} || inode.birth_family != Family{} ||
                         inode.birth_bound != 0 || inode.next_cookie != 0))
    bad("a directory's fields, but no directory");
}

void check_tree(const Image& image, Findings& out) { Tree(image, out).check(); }

}  // namespace etcfs::check
