#include "volume/changes/record_cursor.h"

#include "meta/kv.h"

namespace etcfs::volume {
namespace {

constexpr std::size_t kCursorRows = 512;

}  // namespace

Result<void> RecordCursor::advance() {
  if (!tree_.manifest) return {};
  if (rows_.empty()) {
    rows_.resize(kCursorRows);
    if (kind_ == Kind::kInodes) ETCFS_CHECK(find_extent_records());
    return fill();
  }
  return ++at_ == kCursorRows ? fill() : Result<void>();
}

// Reads the first record of each file.
Result<void> RecordCursor::find_extent_records() {
  TableReader& table = tree_.manifest->table();
  const meta::Keys& keys = manifest_keys();
  for (std::uint64_t position = 0;;) {
    std::optional<Ino> file;
    const auto take = [&](const TableReader::Record& record) -> Result<bool> {
      const auto key = keys.parse_extents(record.key);
      if (!key) return Reason::kCorrupt;
      file = key->ino;
      return false;
    };
    ETCFS_CHECK(table.scan(keys.all("x"), take, position));
    if (!file) return {};
    if (!external_.insert(*file).second) return Reason::kCorrupt;
    ETCFS_TRY(position, table.lower_bound(meta::prefix_end(keys.extents_of(*file))));
  }
}

Result<void> RecordCursor::fill() {
  at_ = count_ = 0;
  const auto take = [this](const TableReader::Record& record) -> Result<bool> {
    Row& row = rows_[count_++];
    row.key = record.key;
    row.value = record.value;
    position_ = record.position + 1;
    if (kind_ == Kind::kInodes) {
      const std::optional<Ino> ino = manifest_keys().parse_inode(row.key);
      if (!ino) return Reason::kCorrupt;
      row.stored = *ino;
    }
    if (tree_.as != VolumeId{})
      ETCFS_CHECK(kind_ == Kind::kInodes ? renumber_inode(row) : renumber_entry(row));
    return count_ < kCursorRows;
  };
  return tree_.manifest->table().scan(manifest_keys().all(kind_ == Kind::kInodes ? "i" : "d"), take,
                                      position_);
}

// This keeps the order of the keys.
Result<Ino> RecordCursor::renumber(Ino ino) const {
  ETCFS_TRY(const std::uint64_t rank, tree_.manifest->rank(ino.family()));
  if (tree_.as.v + rank >= meta::kFirstViewFamily.v) return Reason::kCorrupt;
  return Ino(Family{tree_.as.v + rank}, ino.index());
}

Result<void> RecordCursor::renumber_entry(Row& row) const {
  const auto key = manifest_keys().parse_dirent(row.key);
  if (!key) return Reason::kCorrupt;
  ETCFS_TRY(const Ino directory, renumber(key->directory));
  ETCFS_TRY(meta::Dirent dirent, meta::decode_dirent(row.value));
  ETCFS_TRY(dirent.ino, renumber(dirent.ino));
  row.key = manifest_keys().dirent(directory, key->name);
  row.value = meta::encode(dirent);
  return {};
}

Result<void> RecordCursor::renumber_inode(Row& row) const {
  ETCFS_TRY(meta::Inode inode, meta::decode_inode(row.value));
  inode.volume = tree_.as;
  if (row.stored.is_directory()) {
    ETCFS_TRY(const Ino home, renumber(Ino(inode.birth_family, 0)));
    inode.birth_family = home.family();
    if (row.stored != tree_.manifest->root()) {
      ETCFS_TRY(inode.parent, renumber(inode.parent));
    }
  }
  ETCFS_TRY(const Ino ino, renumber(row.stored));
  row.key = manifest_keys().inode(ino);
  row.value = meta::encode(inode);
  return {};
}

}  // namespace etcfs::volume
