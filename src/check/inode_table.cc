#include "check/inode_table.h"

#include <algorithm>
#include <cstring>

#include "meta/schema/usage.h"

namespace etcfs::check {

std::string_view StringPool::copy(std::string_view bytes) {
  if (slabs_.empty() || bytes.size() > free_) {
    free_ = std::max<std::size_t>(bytes.size(), 64 * kKiB);
    slabs_.push_back(std::make_unique_for_overwrite<char[]>(free_));
  }
  free_ -= bytes.size();
  char* const place = slabs_.back().get() + free_;
  return {place, bytes.copy(place, bytes.size())};
}

void InodeTable::add(Ino ino, meta::Inode inode) {
  constexpr std::uint32_t kMaxRecordBytes = (1U << 28) - 1;
  Header head;
  for (const auto& [name, value] : inode.xattrs) {
    const auto bytes = static_cast<std::uint32_t>(meta::xattr_usage(name, value));
    head.xattrs.all += bytes;
    if (name.starts_with("user.")) head.xattrs.user += bytes;
  }
  if (!ino.is_directory()) {
    inode.atime = inode.mtime = inode.ctime = inode.btime = {};
    inode.xattrs.clear();
  }
  std::string packed = encode(inode);
  ETCFS_ASSERT(packed.size() <= kMaxRecordBytes);
  head.length = packed.size() & kMaxRecordBytes;
  head.type = inode.mode >> 12 & 15;
  packed.insert(0, reinterpret_cast<const char*>(&head), sizeof head);
  const std::size_t row = rows_up_to(ino);
  if (row > 0 && rows_[row - 1].ino == ino) return;
  rows_.insert(rows_.begin() + static_cast<std::ptrdiff_t>(row), {ino, pool_.copy(packed).data()});
}

std::size_t InodeTable::rows_up_to(Ino ino) const {
  if (rows_.empty() || rows_.back().ino <= ino) return rows_.size();
  const auto after = std::partition_point(rows_.begin(), rows_.end(),
                                          [ino](const Row& row) { return row.ino.v <= ino.v; });
  return static_cast<std::size_t>(after - rows_.begin());
}

std::size_t InodeTable::rows_below(Family family) const {
  return family.v == 0 ? 0 : rows_up_to(Ino(Family{family.v - 1}, kMaxIndex));
}

void InodeTable::erase(Family first, Family end) {
  rows_.erase(rows_.begin() + static_cast<std::ptrdiff_t>(rows_below(first)),
              rows_.begin() + static_cast<std::ptrdiff_t>(rows_below(end)));
}

InodeTable::Header InodeTable::header(std::size_t row) const {
  Header head;
  std::memcpy(&head, rows_[row].packed, sizeof head);
  return head;
}

meta::Inode InodeTable::unpack(std::size_t row) const {
  return meta::decode_inode({rows_[row].packed + sizeof(Header), header(row).length}).value();
}

InodeTable::XattrUsage InodeTable::xattr_usage(Ino ino) const {
  const auto row = row_of(ino);
  return row ? header(*row).xattrs : XattrUsage{};
}

std::optional<std::size_t> InodeTable::row_of(Ino ino) const {
  const std::size_t count = rows_up_to(ino);
  if (count == 0 || rows_[count - 1].ino != ino) return std::nullopt;
  return count - 1;
}

std::optional<meta::Inode> InodeTable::find(Ino ino) const {
  const auto row = row_of(ino);
  return row ? std::optional(unpack(*row)) : std::nullopt;
}

meta::Inode InodeTable::at(Ino ino) const {
  const auto row = row_of(ino);
  ETCFS_ASSERT(row.has_value());
  return unpack(*row);
}

std::optional<std::uint32_t> InodeTable::last_index(Family family) const {
  const std::size_t count = rows_up_to(Ino(family, kMaxIndex));
  if (count == 0 || rows_[count - 1].ino.family() != family) return std::nullopt;
  return rows_[count - 1].ino.index();
}

}  // namespace etcfs::check
