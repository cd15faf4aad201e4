// RecordLayout changes the extents of an ExtentTree, and collects the x/ records that the next
// transaction must store. It splits large records and merges small ones, so that a small change
// rewrites few bytes. It does no I/O, and the ranges that it changes must be loaded.
#pragma once

#include <set>
#include <span>

#include "fs/file/extents/extent_tree.h"

namespace etcfs::fs {

using RecordStarts = std::set<meta::RecordStart>;

class RecordLayout {
 public:
  // What one transaction must store. The two sets are disjoint.
  struct Writes {
    RecordStarts put, erased;
    std::size_t keys() const { return put.size() + erased.size(); }
  };

  explicit RecordLayout(ExtentTree& tree) : tree_(tree), leaves_(tree.leaves_) {}

  std::span<const meta::Extent> extents_of(meta::RecordStart record) const;
  // The records that a change of [block, block + blocks) can alter or create.
  RecordStarts touched_by(std::uint64_t block, std::uint64_t blocks) const;

  // Like apply_changes(). It writes at most one key for each of the `touched` records.
  std::int64_t apply(const RecordStarts& touched, std::span<const MapChange> changes);
  void cut_last_extent(std::uint64_t block);  // drops its part from `block` on
  Extents& edit(meta::RecordStart record);    // the caller keeps the extents' blocks as they are
  // Move the extents of a file out of its inode, and back.
  void assign(Extents extents, bool as_range);
  Extents dissolve();
  // Turns the records that are put into range records of a bounded size, as far as `max_keys`
  // allows. Returns those that need another transaction.
  RecordStarts balance(std::size_t max_keys);
  // Moves the last records into one, which is a range record at or after `first_block`.
  void merge_tail(std::uint64_t first_block, std::size_t max_keys);

  std::size_t erased_keys() const { return writes_.erased.size(); }
  Writes take_writes();

 private:
  void distribute(Extents extents);
  bool split(meta::RecordStart record, std::size_t max_keys);
  bool merge(meta::RecordStart first, meta::RecordStart second);
  void append_to(meta::RecordStart record, std::span<meta::Extent> extents);
  Extents remove(meta::RecordStart record);

  ExtentTree& tree_;
  ExtentTree::Leaves& leaves_;
  Writes writes_;
  RecordStarts created_;  // since take_writes(), so etcd has no key to delete
};

}  // namespace etcfs::fs
