#include "check/paths.h"

#include <algorithm>

#include "base/path_walk.h"

namespace etcfs::check {

Paths::Paths(const Image& image) : image_(image) {}

const Paths::Link* Paths::first_link(Ino ino) const {
  if (links_.empty()) {
    links_.reserve(image_.entry_count);
    for (const auto& [directory, list] : image_.entries)
      for (const Entry& entry : list) links_.push_back({directory, &entry});
    std::stable_sort(links_.begin(), links_.end(), [](const Link& a, const Link& b) {
      return a.entry->dirent.ino < b.entry->dirent.ino;
    });
  }
  const auto link = std::partition_point(
      links_.begin(), links_.end(), [ino](const Link& l) { return l.entry->dirent.ino < ino; });
  return link != links_.end() && link->entry->dirent.ino == ino ? &*link : nullptr;
}

std::string Paths::of(Ino ino) const {
  const WalkedPath path = walk_to_root(ino, [this](Ino at) -> std::optional<NameLink> {
    const Link* link = first_link(at);
    if (link == nullptr) return std::nullopt;
    return NameLink{link->directory, std::string(link->entry->name)};
  });
  return path.unnamed ? '#' + std::to_string(path.unnamed->v) + path.names : path.text();
}

std::string Paths::of(Ino directory, std::string_view name) const {
  return (directory == kRootIno ? "/" : of(directory) + '/') += name;
}

std::string Paths::of_snapshot(const meta::Snapshot& snapshot) const {
  const auto& lineages = image_.volume_records.lineages;
  const auto current = lineages.find(snapshot.volume);
  const VolumeId volume = current == lineages.end() ? snapshot.volume : current->second;
  const Ino root = volume == VolumeId{} ? kRootIno : Ino(volume, 0);
  return of(root, meta::kSnapshotsName) + '/' + snapshot.name;
}

// The volume that the key belongs to, or else the snapshot.
std::optional<std::string> Paths::of(const meta::VolumeKey& key) const {
  const bool is_job = key.kind == meta::VolumeKey::Kind::kJob;
  const VolumeId volume = is_job ? VolumeId{key.number} : key.volume;
  if (const Ino root(volume, 0); image_.inodes.contains(root)) return of(root);
  const auto& snapshots = image_.volume_records.snapshots;
  const auto snapshot = snapshots.find(is_job ? SnapshotId{key.number} : key.snapshot);
  if (snapshot == snapshots.end()) return std::nullopt;
  return of_snapshot(snapshot->second);
}

std::vector<std::string> Paths::of(const Finding& finding) const {
  const meta::Keys& keys = image_.keys;
  const std::string& key = finding.key;
  std::vector<std::string> paths;
  if (const auto entry = keys.parse_dirent(key)) paths.push_back(of(entry->directory, entry->name));
  if (const auto chunk = keys.parse_extents(key)) paths.push_back(of(chunk->ino));
  if (const auto hold = keys.parse_hold(key)) paths.push_back(of(hold->ino));
  for (const auto& ino : {keys.parse_inode(key), keys.parse_orphan(key), keys.parse_plock(key)})
    if (ino) paths.push_back(of(*ino));
  if (const auto parsed = meta::VolumeKeys(keys).parse(key))
    if (auto path = of(*parsed)) paths.push_back(std::move(*path));
  for (const Ino ino : finding.files) paths.push_back(of(ino));
  paths.erase(std::unique(paths.begin(), paths.end()), paths.end());
  return paths;
}

std::vector<Problem> locate(const Image& image, Findings findings) {
  const Paths paths(image);
  std::vector<Problem> problems(findings.size());
  for (std::size_t i = 0; i < findings.size(); ++i) {
    problems[i].paths = paths.of(findings[i]);
    problems[i].finding = std::move(findings[i]);
  }
  return problems;
}

}  // namespace etcfs::check
