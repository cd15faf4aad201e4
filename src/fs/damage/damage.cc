#include "fs/damage/damage.h"

#include <sys/stat.h>

#include <mutex>

#include "base/log.h"
#include "base/metrics.h"
#include "base/text.h"
#include "volume/path_finder.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxLogged = 1000;
constexpr std::ptrdiff_t kMaxMismatchesOfFile = 16;

bool plausible(Ino ino, const meta::Inode& inode) {
  if (S_ISDIR(inode.mode) != ino.is_directory()) return false;
  if (ino.is_directory()) return inode.birth_family != kRenameFamily;
  return std::none_of(inode.extents.begin(), inode.extents.end(),
                      [](const meta::Extent& extent) { return extent.device_block == 0; });
}

bool plausible(const meta::Dirent& entry) {
  return !Damage::is_placeholder(entry.ino) && entry.ino != kRootIno &&
         S_ISDIR(entry.type << 12) == entry.ino.is_directory();
}

}  // namespace

std::optional<meta::Inode> Damage::decode_inode(Ino ino, std::string_view value) {
  auto inode = meta::decode_inode(value);
  if (inode && plausible(ino, *inode)) {
    if (inode->nlink > 0) inodes_.erase(ino);
    return std::move(*inode);
  }
  if (inodes_.insert(ino).second) report(d_.keys.inode(ino), "invalid inode", ino);
  return std::nullopt;
}

DirEntry Damage::decode_entry(Ino directory, const std::string& name, std::string_view value) {
  if (const auto entry = meta::decode_dirent(value); entry && plausible(*entry))
    return {entry->ino, entry->cookie, static_cast<std::uint8_t>(entry->type)};
  const std::string key = d_.keys.dirent(directory, name);
  report(key, "invalid directory entry", directory, name);
  // Family 0 has no inodes. Number 1 is FUSE's name for the root.
  const auto index = static_cast<std::uint32_t>(2 + StringHash{}(key) % (kMaxIndex - 1));
  return {Ino(kRenameFamily, index), 0, static_cast<std::uint8_t>(FileType::kRegular)};
}

void Damage::note_unusable(Ino ino) {
  if (is_placeholder(ino)) return;
  inodes_.insert(ino);
  d_.removed.erase(ino);  // it has not been removed
  report(d_.keys.inode(ino), "missing or invalid inode", ino);
}

void Damage::report(const std::string& key, std::string_view problem, Ino ino, std::string name) {
  const auto [known, first] = reported_.try_emplace(key, false);
  if (first) metrics::add(metrics::Counter::kDamagedRecords);
  if (first && reported_.size() == kMaxLogged + 1)
    ETCFS_LOG_ERROR("further damaged records are not logged; etcfsctl fsck lists them all");
  if (known->second || reported_.size() > kMaxLogged || d_.lifecycle.stopping()) return;
  if (!first && !cached_link(ino)) return;
  known->second = true;
  d_.lifecycle.spawn(
      [this, key, ino, again = !first, problem = std::string(problem), name = std::move(name)] {
        const std::lock_guard one_at_a_time(resolving_);
        const std::string path = path_below(path_of(ino), name.empty() ? "" : '/' + name);
        reported_[key] = again || path.starts_with('/');
        ETCFS_LOG_ERROR("damaged record; unmount all nodes and run etcfsctl fsck --repair",
                        log::field("key", key), log::field("path", path),
                        log::field("problem", problem));
      });
}

void Damage::report_data(Ino ino, std::string mismatch, std::function<std::string()> find_path) {
  metrics::add(metrics::Counter::kChecksumErrors);
  if (rt::now() >= forget_mismatches_at_) {
    mismatches_.clear();
    forget_mismatches_at_ = rt::now() + std::chrono::hours(1);
  }
  // One damaged sum block has a thousand mismatches, which must not hide those of other files.
  const auto of_file = std::distance(mismatches_.lower_bound({ino, {}}),
                                     mismatches_.lower_bound({Ino{ino.v + 1}, {}}));
  if (of_file == kMaxMismatchesOfFile || mismatches_.size() == kMaxLogged ||
      d_.lifecycle.stopping() || !mismatches_.emplace(ino, mismatch).second)
    return;
  d_.lifecycle.spawn([this, ino, mismatch = std::move(mismatch), find_path = std::move(find_path)] {
    const std::lock_guard one_at_a_time(resolving_);
    const std::string path = find_path ? find_path() : path_of(ino);
    ETCFS_LOG_ERROR("damaged file data; restore the file, or run etcfsctl salvage",
                    log::field("path", path), log::field("ino", ino.v),
                    log::field("problem", mismatch));
  });
}

InodeRef Damage::substitute(const DirEntry& entry, Ino parent) {
  // The mode lets every caller reach the daemon, which replies EIO.
  meta::Inode record{.mode = std::uint32_t{entry.type} << 12 | 0555, .nlink = 1, .parent = parent};
  return std::make_shared<InodeState>(entry.ino, std::move(record), InodeState::Origin::kDetached);
}

std::optional<NameLink> Damage::cached_link(Ino ino) const {
  const auto search = [ino](const FamilyState& family) -> std::optional<NameLink> {
    for (const auto& [name, entry] : family.names.entries())
      if (entry.ino == ino) return NameLink{Ino(family.family, 0), name};
    return std::nullopt;
  };
  const FamilyState* own = d_.cache.find_family(ino.family());
  if (own != nullptr && own->dir() && ino.is_directory()) {
    const FamilyState* parent = d_.cache.find_family(own->dir()->rec().parent.family());
    return parent != nullptr ? search(*parent) : std::nullopt;
  }
  if (auto link = own != nullptr ? search(*own) : std::nullopt) return link;
  for (const auto& [number, family] : d_.cache.families())
    if (auto link = search(*family)) return link;
  return std::nullopt;
}

// Begins with "<inode N>" if a name on the way cannot be found.
std::string Damage::path_of(Ino ino) {
  const auto read = [this](const meta::RangeOp& op) { return d_.reader.range(op); };
  volume::PathFinder stored(read, d_.keys, {},
                            {volume::PathFinder::Search::kFirstPlace, d_.load_page});
  const auto link_of = [&](Ino at) {
    rt::yield();
    const std::optional<NameLink> cached = cached_link(at);
    return cached ? cached : stored.link_of(at).value_or(std::nullopt);
  };
  return walk_to_root(ino, link_of).text();
}

}  // namespace etcfs::fs
