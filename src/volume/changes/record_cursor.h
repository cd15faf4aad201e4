// RecordCursor: steps through the entries or the inodes of a manifest, so that two can be merged.
#pragma once

#include <set>

#include "volume/manifest.h"

namespace etcfs::volume {

// A manifest, as it would be in the volume `as` if that had been loaded from it.
struct NumberedTree {
  Manifest* manifest = nullptr;  // null: it has no records
  VolumeId as;                   // 0: with its own numbers
};

class RecordCursor {
 public:
  enum class Kind { kEntries, kInodes };
  RecordCursor(NumberedTree tree, Kind kind) : tree_(tree), kind_(kind) {}

  // Moves to the first record, and then to each next one. Blocks.
  Result<void> advance();
  bool done() const { return at_ >= count_; }
  const std::string& key() const { return rows_[at_].key; }
  const std::string& value() const { return rows_[at_].value; }

  // The rest is only for inodes.
  Ino stored_ino() const { return rows_[at_].stored; }
  bool has_extent_records() const { return external_.contains(stored_ino()); }
  Result<meta::Inode> inode() const { return meta::decode_inode(value()); }

 private:
  struct Row {
    std::string key, value;
    Ino stored;
  };

  Result<void> find_extent_records();
  Result<void> fill();
  Result<Ino> renumber(Ino ino) const;
  Result<void> renumber_entry(Row& row) const;
  Result<void> renumber_inode(Row& row) const;

  const NumberedTree tree_;
  const Kind kind_;
  std::vector<Row> rows_;
  std::size_t at_ = 0, count_ = 0;
  std::uint64_t position_ = 0;  // in the table, after the rows
  std::set<Ino> external_;
};

}  // namespace etcfs::volume
