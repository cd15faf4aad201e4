// Directory entries, and what follows from them: reachability, link counts, parents and cookies.
#include <dirent.h>
#include <fmt/format.h>

#include <tuple>

#include "check/repair/draft.h"

namespace etcfs::repair {
namespace {

using check::Entry;
constexpr std::uint64_t kImplausibleCookie = std::uint64_t{1} << 48;
constexpr std::uint32_t kIndexGap = 1024;  // skips the numbers of recently removed files

// Decides which of the stored entries and orphan keys stay.
class Pruning {
 public:
  explicit Pruning(Draft& draft) : draft_(draft), image_(draft.image()) {
    for (const Ino ino : image_.orphans)
      if (const auto inode = draft_.inode(ino);
          inode && inode->nlink == 0 && ino != kRootIno && !image_.entries.contains(ino))
        orphans_.insert(ino);
    for (const std::string& key : image_.broken)
      if (const auto entry = image_.keys.parse_dirent(key))
        unlink(entry->directory, entry->name, "removed", "remove the undecodable entry");
    for (const auto& [directory, list] : image_.entries)
      for (const Entry& entry : list) judge({directory, &entry});
    break_cycles();
    fix_orphan_keys();
  }

  bool keeps(const Entry& entry) const { return !removed_.contains(&entry); }
  bool is_orphan(Ino ino) const { return orphans_.contains(ino) && !named_orphans_.contains(ino); }

 private:
  struct Link {
    Ino directory;
    const Entry* entry;
  };

  void unlink(Ino directory, std::string_view name, std::string_view code, const char* message) {
    draft_.change(Stage::kUnlinks, image_.keys.dirent(directory, name), std::nullopt);
    draft_.report(code, draft_.paths().of(directory, name), message);
  }
  void remove(Link link, const char* message, std::string_view code = "removed") {
    removed_.insert(link.entry);
    unlink(link.directory, link.entry->name, code, message);
  }

  void judge(Link link) {
    const Ino target = link.entry->dirent.ino;
    if (!link.directory.is_directory() || link.directory < kRootIno) {
      remove(link, "remove an entry that is not in a directory");
    } else if (target == kRootIno) {
      remove(link, "remove an entry that names the root");
    } else if (draft_.type_of(target) == 0) {
      remove(link, "remove the entry, because its inode is lost", "data-lost");
    } else if (orphans_.contains(target)) {
      named_orphans_.insert(target);
      remove(link, "remove an entry that names a deleted file");
    } else if (target.is_directory()) {
      const auto [best, only] = directories_.try_emplace(target, link);
      if (only) return;
      if (doubt(link) < doubt(best->second)) std::swap(link, best->second);
      remove(link, "remove a second name of a directory");
    }
  }

  // Orders the entries of a directory from the most credible to the least.
  std::tuple<bool, bool, Revision> doubt(Link link) const {
    const meta::Dirent& dirent = link.entry->dirent;
    return {draft_.inode(dirent.ino)->parent != link.directory, dirent.type != DT_DIR,
            link.entry->modified};
  }

  void break_cycles() {
    std::map<Ino, Ino> reached_from;
    const auto up = [&](Ino ino) { return directories_.at(ino).directory; };
    for (const auto& [start, link] : directories_) {
      Ino at = start;
      while (directories_.contains(at) && reached_from.try_emplace(at, start).second) at = up(at);
      if (!directories_.contains(at) || reached_from.at(at) != start) continue;
      Link weakest = directories_.at(at);
      for (Ino ino = up(at); ino != at; ino = up(ino))
        if (doubt(weakest) < doubt(directories_.at(ino))) weakest = directories_.at(ino);
      remove(weakest, "remove an entry that closes a cycle of directories");
    }
  }

  void fix_orphan_keys() {
    for (const check::Finding& finding : image_.findings)
      if (const auto ino = image_.keys.parse_orphan(finding.key); ino && is_orphan(*ino)) {
        draft_.change(Stage::kLeftovers, finding.key, meta::encode_orphan());
        draft_.report("corrected", draft_.paths().of(*ino), "rewrite the orphan key");
      }
    for (const Ino ino : image_.orphans) {
      if (is_orphan(ino)) continue;
      draft_.change(Stage::kLeftovers, image_.keys.orphan(ino), std::nullopt);
      draft_.report("removed", draft_.paths().of(ino), "remove the invalid orphan key");
    }
  }

  Draft& draft_;
  const check::Image& image_;
  std::set<Ino> orphans_, named_orphans_;
  std::map<Ino, Link> directories_;  // the entry that names each
  std::set<const Entry*> removed_;
};

class TreePass {
 public:
  explicit TreePass(Draft& draft)
      : draft_(draft),
        image_(draft.image()),
        pruning_(draft),
        stored_links_(image_.inodes.size()) {}

  void run(const SalvageNames& salvage) {
    directories_[kRootIno].parent = kRootIno;
    for (const auto& [directory, list] : image_.entries)
      if (draft_.type_of(directory) == DT_DIR) fix_entries(directory, list);
    std::vector<Ino> lost;
    draft_.for_each_inode([&](Ino ino, meta::Inode&) {
      std::uint32_t& last = last_index_[ino.family()];
      last = std::max(last, ino.index());
      if (ino != kRootIno && links(ino) == 0 && !pruning_.is_orphan(ino)) lost.push_back(ino);
    });
    if (!lost.empty()) reconnect(lost, salvage);
    draft_.for_each_inode([&](Ino ino, meta::Inode& inode) { fix_counts(ino, inode); });
  }

 private:
  struct Directory {
    Ino parent;
    std::uint32_t subdirectories = 0;
  };

  std::uint32_t& links(Ino ino) {
    const auto row = image_.inodes.row_of(ino);
    return row ? stored_links_[*row] : new_links_[ino];
  }
  void count_link(Ino directory, Ino target) {
    ++links(target);
    if (!target.is_directory()) return;
    ++directories_[directory].subdirectories;
    directories_[target].parent = directory;
  }

  void fix_entries(Ino directory, const std::vector<Entry>& list) {
    meta::Inode inode = *draft_.inode(directory);
    std::uint64_t end =
        inode.next_cookie <= kImplausibleCookie ? inode.next_cookie : meta::kFirstCookie;
    std::vector<const Entry*> kept;
    for (const Entry& entry : list) {
      if (!pruning_.keeps(entry)) continue;
      kept.push_back(&entry);
      if (entry.dirent.cookie < kImplausibleCookie) end = std::max(end, entry.dirent.cookie + 1);
    }
    std::stable_sort(kept.begin(), kept.end(), [](const Entry* a, const Entry* b) {
      return a->dirent.cookie < b->dirent.cookie;
    });
    std::uint64_t unused = meta::kFirstCookie, next = end;
    for (const Entry* entry : kept) {
      meta::Dirent dirent = entry->dirent;
      count_link(directory, dirent.ino);
      dirent.type = draft_.type_of(dirent.ino);
      if (dirent.cookie >= unused && dirent.cookie < end)
        unused = dirent.cookie + 1;
      else
        dirent.cookie = next++;
      if (dirent.type == entry->dirent.type && dirent.cookie == entry->dirent.cookie) continue;
      draft_.change(Stage::kLinks, image_.keys.dirent(directory, entry->name), encode(dirent));
      draft_.report("corrected", draft_.paths().of(directory, entry->name),
                    "correct the entry's type or listing position");
    }
    if (std::exchange(inode.next_cookie, next) != next)
      correct(directory, inode, "correct the next listing position");
  }

  void correct(Ino ino, const meta::Inode& inode, std::string message) {
    draft_.store(ino, inode);
    if (image_.inodes.contains(ino))  // a new inode has been reported
      draft_.report("corrected", draft_.paths().of(ino), std::move(message));
  }

  const Entry* find_entry(Ino directory, std::string_view name) const {
    const auto list = image_.entries.find(directory);
    if (list == image_.entries.end()) return nullptr;
    const auto entry = std::partition_point(list->second.begin(), list->second.end(),
                                            [name](const Entry& e) { return e.name < name; });
    return entry != list->second.end() && entry->name == name && pruning_.keeps(*entry) ? &*entry
                                                                                        : nullptr;
  }

  void link(Ino directory, const std::string& name, Ino target) {
    meta::Inode inode = *draft_.inode(directory);
    draft_.change(Stage::kLinks, image_.keys.dirent(directory, name),
                  encode(meta::Dirent{target, draft_.type_of(target), inode.next_cookie++}));
    draft_.store(directory, std::move(inode));
    count_link(directory, target);
  }

  static std::string numbered(const std::string& name, int n) {
    return n == 0 ? name : fmt::format("{}.{}", name, n);
  }

  // A lost file may have been protected by its directory, so only root may enter this one. With an
  // ACL, the group bits are its mask.
  std::pair<Ino, std::string> lost_and_found() {
    for (int n = 0;; ++n) {
      const std::string name = numbered("lost+found", n);
      if (const Entry* entry = find_entry(kRootIno, name)) {
        const Ino ino = entry->dirent.ino;
        const meta::Inode inode = *draft_.inode(ino);
        if (ino.is_directory() && inode.uid == 0 && (inode.mode & 077) == 0) return {ino, name};
      } else {
        const Ino ino(draft_.new_family(), 0);
        draft_.store(ino, draft_.private_inode(DT_DIR));
        link(kRootIno, name, ino);
        return {ino, name};
      }
    }
  }

  void reconnect(const std::vector<Ino>& lost, const SalvageNames& salvage) {
    const auto [directory, directory_name] = lost_and_found();
    for (const Ino ino : lost) {
      const bool salvaged = salvage.contains(ino);
      const std::string base = salvaged ? salvage.at(ino) : fmt::format("#{}", ino.v);
      int n = 0;
      while (find_entry(directory, numbered(base, n)) != nullptr) ++n;
      link(directory, numbered(base, n), ino);
      const std::string path = fmt::format("/{}/{}", directory_name, numbered(base, n));
      const Ino origin = ino.is_directory() ? draft_.inode(ino)->parent : Ino(ino.family(), 0);
      if (salvaged)
        draft_.report("salvaged", path, "save allocated blocks that no file refers to");
      else if (!image_.inodes.contains(origin))
        draft_.report("reconnected", path, "link an inode that has no name");
      else
        draft_.report("reconnected", path,
                      "link an inode that has no name, probably from " +
                          check::printable(draft_.paths().of(origin)));
    }
  }

  void fix_counts(Ino ino, meta::Inode& inode) {
    if (ino.is_directory()) fix_allocation(ino, inode);
    if (pruning_.is_orphan(ino)) return;
    const Directory directory = ino.is_directory() ? directories_.at(ino) : Directory{};
    const std::uint32_t nlink = ino.is_directory() ? 2 + directory.subdirectories : links(ino);
    if (const std::uint32_t old = std::exchange(inode.nlink, nlink); old != nlink)
      correct(ino, inode, fmt::format("set the link count from {} to {}", old, nlink));
    if (std::exchange(inode.parent, directory.parent) != directory.parent)
      correct(ino, inode, "correct the parent directory");
  }

  // The family and the limit of the inode numbers that a directory allocates.
  void fix_allocation(Ino ino, meta::Inode& inode) {
    const Family family = inode.birth_family;
    const bool valid =
        family == ino.family() ||
        (family != kRenameFamily && draft_.is_reserved(family) &&
         draft_.type_of(Ino(family, 0)) == 0 && extra_families_.insert(family).second);
    if (valid && inode.birth_bound > last_index_[family]) return;
    if (!valid) inode.birth_family = ino.family();
    inode.birth_bound = std::min(last_index_[inode.birth_family] + kIndexGap, kMaxIndex + 1);
    correct(ino, inode, "correct the inode allocation limit");
  }

  Draft& draft_;
  const check::Image& image_;
  const Pruning pruning_;
  std::vector<std::uint32_t> stored_links_;  // by row of the inode table
  std::map<Ino, std::uint32_t> new_links_;
  std::map<Ino, Directory> directories_;
  std::map<Family, std::uint32_t> last_index_;
  std::set<Family> extra_families_;
};

}  // namespace

void plan_tree(Draft& draft, const SalvageNames& salvage) { TreePass(draft).run(salvage); }

}  // namespace etcfs::repair
