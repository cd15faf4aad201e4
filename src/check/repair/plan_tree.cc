// Directory entries, and what follows from them: reachability, link counts, parents and cookies.
#include <dirent.h>
#include <fmt/format.h>

#include <climits>
#include <tuple>

#include "check/repair/draft.h"

namespace etcfs::repair {
namespace {

using check::Entry;
constexpr std::uint64_t kImplausibleCookie = std::uint64_t{1} << 48;
constexpr std::uint32_t kIndexGap = 1024;  // skips the numbers of recently removed files

bool is_volume_root(const check::VolumeRecords& records, Ino ino) {
  return ino.is_directory() && records.volumes.contains(ino.family());
}

bool is_valid_name(std::string_view name) {
  return !name.empty() && name.size() <= NAME_MAX && name != "." && name != ".." &&
         name.find('/') == name.npos && name.find('\0') == name.npos;
}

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
  void revive(Ino ino) {
    orphans_.erase(ino);
    remove_orphan_key(ino);
  }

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
    } else if (draft_.volume_records().is_reclaimed_root(target)) {
      remove(link, "remove an entry that names a removed volume");
    } else if (crosses_volumes(link.directory, target)) {
      remove(link, "remove an entry that names an inode of another volume");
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

  bool crosses_volumes(Ino directory, Ino target) const {
    const check::VolumeRecords& records = draft_.volume_records();
    return records.owner_of(directory.family()) !=
           (is_volume_root(records, target) ? VolumeId{} : records.owner_of(target.family()));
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
    for (const Ino ino : image_.orphans)
      if (!is_orphan(ino)) remove_orphan_key(ino);
  }
  void remove_orphan_key(Ino ino) {
    draft_.change(Stage::kLeftovers, image_.keys.orphan(ino), std::nullopt);
    draft_.report("removed", draft_.paths().of(ino), "remove the invalid orphan key");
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
        records_(draft.volume_records()),
        pruning_(draft),
        stored_links_(image_.inodes.size()) {}

  void run(const SalvageNames& salvage) {
    directories_[kRootIno].parent = kRootIno;
    for (const auto& [directory, list] : image_.entries)
      if (draft_.type_of(directory) == DT_DIR) fix_entries(directory, list);
    std::map<VolumeId, std::vector<Ino>> lost;
    draft_.for_each_inode([&](Ino ino, meta::Inode& inode) {
      std::uint32_t& last = last_index_[ino.family()];
      last = std::max(last, ino.index());
      if (ino != kRootIno && links(ino) == 0 && !pruning_.is_orphan(ino) &&
          !is_volume_root(records_, ino))
        lost[inode.volume].push_back(ino);
    });
    for (auto& [id, volume] : records_.volumes)
      if (!connect_volume(id, volume, lost.contains(id))) lost[VolumeId{}].emplace_back(id, 0);
    for (const auto& [id, inodes] : lost) reconnect(id, inodes, salvage);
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
  void count_link(Ino directory, std::string_view name, Ino target) {
    ++links(target);
    if (!target.is_directory()) return;
    ++directories_[directory].subdirectories;
    directories_[target].parent = directory;
    if (!is_volume_root(records_, target)) return;
    meta::Volume& volume = records_.volumes.at(target.family());
    if (volume.parent == directory && volume.name == name) return;
    volume.parent = directory;
    volume.name = name;
    draft_.report("corrected", draft_.paths().of(target), "store the volume's name in its record");
  }

  // Returns false if the volume's root must go to lost+found.
  bool connect_volume(VolumeId id, const meta::Volume& volume, bool has_lost_inodes) {
    const Ino root(id, 0);
    if (draft_.type_of(root) == 0 || pruning_.is_orphan(root)) {
      if (!has_lost_inodes) {
        if (records_.is_reclaimed_root(root)) return true;
        draft_.put_job(meta::JobKind::kReclaim, id);
        draft_.report("corrected", draft_.paths().of(root),
                      "let the next mount delete the records of a volume that has no files");
        return true;
      }
      if (pruning_.is_orphan(root)) pruning_.revive(root);
      store_directory(root, id);
      draft_.report("access-reset", draft_.paths().of(root),
                    "rebuild the volume's root directory; only root has access");
    }
    if (records_.is_reclaimed_root(root)) {
      directories_[root].parent = draft_.inode(root)->parent;
    } else if (links(root) == 0) {
      if (!may_link_volume(volume.parent, volume.name)) return false;
      link(volume.parent, volume.name, root);
      draft_.report("corrected", draft_.paths().of(volume.parent, volume.name),
                    "restore the volume's entry");
    }
    return true;
  }

  bool may_link_volume(Ino parent, const std::string& name) const {
    return draft_.type_of(parent) == DT_DIR && !pruning_.is_orphan(parent) &&
           records_.owner_of(parent.family()) == VolumeId{} && is_valid_name(name) &&
           !is_taken(parent, name);
  }

  void store_directory(Ino ino, VolumeId volume) {
    meta::Inode inode = draft_.private_inode(DT_DIR);
    inode.volume = volume;
    draft_.store(ino, std::move(inode));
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
      count_link(directory, entry->name, dirent.ino);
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
    const Entry* const entry = image_.find_entry(directory, name);
    return entry != nullptr && pruning_.keeps(*entry) ? entry : nullptr;
  }
  bool is_taken(Ino directory, const std::string& name) const {
    return find_entry(directory, name) != nullptr || volume_links_.contains({directory, name});
  }

  void link(Ino directory, const std::string& name, Ino target) {
    meta::Inode inode = *draft_.inode(directory);
    draft_.change(Stage::kLinks, image_.keys.dirent(directory, name),
                  encode(meta::Dirent{target, draft_.type_of(target), inode.next_cookie++}));
    draft_.store(directory, std::move(inode));
    count_link(directory, name, target);
    if (is_volume_root(records_, target)) volume_links_.emplace(directory, name);
  }

  static std::string numbered(const std::string& name, int n) {
    return n == 0 ? name : fmt::format("{}.{}", name, n);
  }

  // A lost file may have been protected by its directory, so only root may enter this one. With an
  // ACL, the group bits are its mask.
  std::pair<Ino, std::string> lost_and_found(VolumeId volume) {
    const Ino root = volume == VolumeId{} ? kRootIno : Ino(volume, 0);
    for (int n = 0;; ++n) {
      const std::string name = numbered("lost+found", n);
      if (const Entry* entry = find_entry(root, name)) {
        const Ino ino = entry->dirent.ino;
        const meta::Inode inode = *draft_.inode(ino);
        if (ino.is_directory() && inode.uid == 0 && (inode.mode & 077) == 0 &&
            inode.volume == volume)
          return {ino, draft_.paths().of(root, name)};
      } else if (!is_taken(root, name)) {
        const Ino ino(draft_.new_family(), 0);
        if (volume != VolumeId{})
          records_.family_blocks.insert({ino.family(), {volume, Family{ino.family().v + 1}}});
        store_directory(ino, volume);
        link(root, name, ino);
        return {ino, draft_.paths().of(root, name)};
      }
    }
  }

  // Each volume has its own lost+found.
  void reconnect(VolumeId volume, const std::vector<Ino>& lost, const SalvageNames& salvage) {
    const auto [directory, directory_path] = lost_and_found(volume);
    for (const Ino ino : lost) {
      const bool salvaged = salvage.contains(ino);
      const std::string base = salvaged ? salvage.at(ino) : fmt::format("#{}", ino.v);
      int n = 0;
      while (is_taken(directory, numbered(base, n))) ++n;
      link(directory, numbered(base, n), ino);
      const std::string path = fmt::format("{}/{}", directory_path, numbered(base, n));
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
         records_.owner_of(family) == inode.volume && !records_.is_loading(family) &&
         draft_.type_of(Ino(family, 0)) == 0 && extra_families_.insert(family).second);
    if (valid && inode.birth_bound > last_index_[family]) return;
    if (!valid) inode.birth_family = ino.family();
    inode.birth_bound = std::min(last_index_[inode.birth_family] + kIndexGap, kMaxIndex + 1);
    correct(ino, inode, "correct the inode allocation limit");
  }

  Draft& draft_;
  const check::Image& image_;
  check::VolumeRecords& records_;
  Pruning pruning_;
  std::vector<std::uint32_t> stored_links_;  // by row of the inode table
  std::map<Ino, std::uint32_t> new_links_;
  std::map<Ino, Directory> directories_;
  std::map<Family, std::uint32_t> last_index_;
  std::set<Family> extra_families_;
  std::set<std::pair<Ino, std::string>> volume_links_;  // the new entries that name volumes
};

}  // namespace

void plan_tree(Draft& draft, const SalvageNames& salvage) { TreePass(draft).run(salvage); }

}  // namespace etcfs::repair
