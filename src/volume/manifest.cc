#include "volume/manifest.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/path_walk.h"
#include "base/text.h"
#include "block/little_endian.h"
#include "volume/extent_cursor.h"
#include "volume/extent_splitter.h"

namespace etcfs::volume {
namespace {

// The list of families follows all other records, in values of this many numbers.
constexpr std::size_t kFamiliesPerRecord = 4096, kFamilyBytes = 8;

std::string families_prefix() { return manifest_keys().all("~families"); }

}  // namespace

const meta::Keys& manifest_keys() {
  static const meta::Keys keys("m");
  return keys;
}

Result<void> ManifestWriter::add_inode(Ino ino, const meta::Inode& inode) {
  return add_inode(ino, inode, meta::encode(inode));
}

Result<void> ManifestWriter::add_inode(Ino ino, const meta::Inode& inode, std::string_view value) {
  families_.insert(families_.end(), ino.family());
  if (ino.is_directory()) families_.insert(inode.birth_family);
  return table_.add(manifest_keys().inode(ino), value);
}

Result<std::uint64_t> ManifestWriter::finish() {
  std::size_t records = 0;
  for (auto family = families_.begin(); family != families_.end();) {
    std::string value;
    for (std::size_t i = 0; i < kFamiliesPerRecord && family != families_.end(); ++i, ++family) {
      value.resize(value.size() + kFamilyBytes);
      block::store_le(value, i * kFamilyBytes, family->v);
    }
    ETCFS_CHECK(table_.add(fmt::format("{}{:08x}", families_prefix(), records++), value));
  }
  return table_.finish();
}

Result<std::unique_ptr<Manifest>> Manifest::open(ByteSources copies, std::uint64_t size) {
  ETCFS_TRY(auto table, TableReader::open(std::move(copies), size));
  std::unique_ptr<Manifest> manifest(new Manifest(std::move(table)));
  std::vector<Family>& families = manifest->families_;
  const auto take = [&families](const TableReader::Record& record) -> Result<bool> {
    if (record.value.size() % kFamilyBytes != 0) return Reason::kCorrupt;
    for (std::size_t at = 0; at < record.value.size(); at += kFamilyBytes) {
      const Family family{block::load_le(record.value, at)};
      const Family previous = families.empty() ? kRenameFamily : families.back();
      if (family <= previous || family >= meta::kFirstViewFamily) return Reason::kCorrupt;
      families.push_back(family);
    }
    return true;
  };
  ETCFS_CHECK(manifest->table_->scan(families_prefix(), take));
  if (families.empty()) return Reason::kCorrupt;
  return manifest;
}

Result<std::uint64_t> Manifest::rank(Family family) const {
  const auto found = std::lower_bound(families_.begin(), families_.end(), family);
  if (found == families_.end() || *found != family) return Reason::kCorrupt;
  return static_cast<std::uint64_t>(found - families_.begin());
}

Result<std::optional<meta::Inode>> Manifest::stored_inode(Ino ino) {
  ETCFS_TRY(const auto value, table_->find(manifest_keys().inode(ino)));
  if (!value) return std::optional<meta::Inode>();
  ETCFS_TRY(meta::Inode inode, meta::decode_inode(*value));
  return std::optional(std::move(inode));
}

Result<void> Manifest::for_each_stored_inode(const InodeVisitor& visit) {
  return table_->scan(manifest_keys().all("i"), [&](const auto& record) -> Result<bool> {
    const std::optional<Ino> ino = manifest_keys().parse_inode(record.key);
    if (!ino) return Reason::kCorrupt;
    ETCFS_TRY(meta::Inode inode, meta::decode_inode(record.value));
    ETCFS_CHECK(visit(*ino, std::move(inode)));
    pacer_.step_record(record.value.size());
    return true;
  });
}

Result<Manifest::ExtentRecordRef> Manifest::extent_record(Ino ino, std::uint64_t position) {
  ExtentRecordRef found;
  const auto take = [&](const TableReader::Record& record) -> Result<bool> {
    ExtentRecordRef& cached = decoded_[record.position % decoded_.size()];
    found = cached;
    if (found && found->position == record.position) return false;
    ETCFS_TRY(auto extents, meta::decode_extents(record.value));
    if (extents.empty()) return Reason::kCorrupt;
    found = cached =
        std::make_shared<const ExtentRecord>(ExtentRecord{record.position, std::move(extents)});
    pacer_.step(found->extents.size());
    return false;
  };
  ETCFS_CHECK(table_->scan(manifest_keys().extents_of(ino), take, position));
  return found;
}

Result<void> Manifest::load_extents(Ino ino, meta::Inode& inode) {
  if (!inode.external_extents) return {};
  std::vector<meta::Extent> all;
  ETCFS_CHECK(ExtentCursor(*this, ino, inode).for_each([&all](const meta::Extent& extent) {
    all.push_back(extent);
    return Result<void>();
  }));
  inode.extents = std::move(all);
  inode.external_extents = false;
  return {};
}

Result<std::optional<meta::Inode>> Manifest::inode(Ino ino) {
  ETCFS_TRY(std::optional<meta::Inode> inode, stored_inode(ino));
  if (inode) ETCFS_CHECK(load_extents(ino, *inode));
  return inode;
}

Result<void> Manifest::for_each_inode(const InodeVisitor& visit) {
  return for_each_stored_inode([&](Ino ino, meta::Inode inode) -> Result<void> {
    ETCFS_CHECK(load_extents(ino, inode));
    return visit(ino, std::move(inode));
  });
}

Result<std::optional<meta::Dirent>> Manifest::entry(Ino directory, std::string_view name) {
  ETCFS_TRY(const auto value, table_->find(manifest_keys().dirent(directory, name)));
  if (!value) return std::optional<meta::Dirent>();
  ETCFS_TRY(const meta::Dirent dirent, meta::decode_dirent(*value));
  return std::optional(dirent);
}

Result<void> Manifest::scan_entries(const std::string& prefix, const EntryVisitor& visit,
                                    std::uint64_t position) {
  const auto decode_and_visit = [&visit](const TableReader::Record& record) -> Result<bool> {
    const auto key = manifest_keys().parse_dirent(record.key);
    if (!key) return Reason::kCorrupt;
    ETCFS_TRY(const meta::Dirent dirent, meta::decode_dirent(record.value));
    return visit({key->directory, key->name, dirent, record.position});
  };
  return table_->scan(prefix, decode_and_visit, position);
}

Result<void> Manifest::list(Ino directory, const EntryVisitor& visit, std::uint64_t position) {
  return scan_entries(manifest_keys().entries(directory), visit, position);
}

Result<void> Manifest::for_each_entry(const EntryVisitor& visit) {
  return scan_entries(manifest_keys().all("d"), visit, 0);
}

std::map<Ino, std::string> Manifest::paths_of(const std::set<Ino>& inodes) {
  std::map<Ino, NameLink> links;
  (void)for_each_entry([&](const Entry& entry) -> Result<bool> {  // a part of a path also helps
    if (entry.dirent.ino.is_directory() || inodes.contains(entry.dirent.ino))
      links.try_emplace(entry.dirent.ino, NameLink{entry.directory, std::string(entry.name)});
    return true;
  });
  const auto link_of = [&links](Ino at) {
    return links.contains(at) ? std::optional(links.at(at)) : std::nullopt;
  };
  std::map<Ino, std::string> paths;
  for (const Ino ino : inodes) {
    const WalkedPath path = walk_to_root(ino, link_of, root());
    paths[ino] = path.unnamed ? '/' + path.text() : path.names;
  }
  return paths;
}

std::vector<std::pair<meta::RecordStart, std::string>> split_extents(meta::Inode& inode,
                                                                     std::uint64_t features) {
  std::vector<std::pair<meta::RecordStart, std::string>> records;
  inode.external_extents = inode.extents.size() > meta::kInlineExtents;
  if (!inode.external_extents) return records;
  ExtentSplitter splitter(features, [&records](meta::RecordStart start, std::string value) {
    records.emplace_back(start, std::move(value));
    return Result<void>();
  });
  for (meta::Extent& extent : inode.extents) (void)splitter.add(std::move(extent));
  (void)splitter.finish(inode);  // this sink does not fail
  return records;
}

}  // namespace etcfs::volume
