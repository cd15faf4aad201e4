// The inodes of an image, packed so that millions fit in memory: about 65 bytes for a small file.
#pragma once

#include <cstddef>
#include <memory>
#include <optional>
#include <string_view>
#include <utility>
#include <vector>

#include "meta/schema/records.h"

namespace etcfs::check {

// Stores short strings back to back. The copies stay valid when the pool is moved.
class StringPool {
 public:
  std::string_view copy(std::string_view bytes);

 private:
  std::vector<std::unique_ptr<char[]>> slabs_;
  std::size_t free_ = 0;  // bytes at the start of the last slab
};

// Sorted by inode number. Only directories keep their times and extended attributes, of which no
// invariant needs more than the size.
class InodeTable {
 public:
  class Iterator {
   public:
    Iterator(const InodeTable& table, std::size_t row) : table_(&table), row_(row) {}
    std::pair<Ino, meta::Inode> operator*() const {
      return {table_->rows_[row_].ino, table_->unpack(row_)};
    }
    void operator++() { ++row_; }
    friend bool operator==(const Iterator&, const Iterator&) = default;

   private:
    const InodeTable* table_;
    std::size_t row_;
  };

  void add(Ino ino, meta::Inode inode);  // constant time in ascending order
  void erase(Family first, Family end);

  std::size_t size() const { return rows_.size(); }
  Iterator begin() const { return {*this, 0}; }
  Iterator end() const { return {*this, size()}; }
  Iterator from(Family first) const { return {*this, rows_below(first)}; }
  std::optional<std::size_t> row_of(Ino ino) const;  // below size()
  bool contains(Ino ino) const { return row_of(ino).has_value(); }
  std::optional<meta::Inode> find(Ino ino) const;
  meta::Inode at(Ino ino) const;  // the inode must exist
  // These two do not decode the record, which is most of the cost of an access.
  Ino ino_in(std::size_t row) const { return rows_[row].ino; }
  std::uint32_t type_in(std::size_t row) const { return header(row).type; }  // as in a Dirent
  // The metadata usage of the inode's extended attributes, kept or not; 0 if there is no inode.
  struct XattrUsage {
    std::uint32_t all = 0, user = 0;  // the latter of those in the namespace `user`
  };
  XattrUsage xattr_usage(Ino ino) const;
  std::optional<std::uint32_t> last_index(Family) const;  // of the family's inodes

 private:
  struct Header {
    std::uint32_t length : 28 = 0, type : 4 = 0;
    XattrUsage xattrs;
  };
  struct Row {
    Ino ino;
    const char* packed;  // a Header and the encoded record
  };
  std::size_t rows_up_to(Ino ino) const;
  std::size_t rows_below(Family family) const;
  Header header(std::size_t row) const;
  meta::Inode unpack(std::size_t row) const;

  std::vector<Row> rows_;
  StringPool pool_;
};

}  // namespace etcfs::check
