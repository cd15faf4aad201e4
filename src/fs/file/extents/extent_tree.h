// ExtentTree: the x/ records of one file that are in memory, as one leaf per record. It does no
// I/O.
//
// The tree knows which ranges of keys have been read. There it is ahead of etcd, and elsewhere this
// node has changed nothing. A range of the file is *loaded* if one such range of keys also has an
// extent before it and one after it, or reaches that end of the file. So a loaded range has no
// unknown extent, and the record for each new one is known. It stays loaded, because a change of
// those two extents must load further ones first.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <vector>

#include "block/block_set.h"
#include "fs/file/extent_map.h"
#include "meta/schema/extent_records.h"

namespace etcfs::fs {

class ExtentTree {
 public:
  using Leaves = std::map<meta::RecordStart, Extents>;  // none is empty
  // Records that start in [first, end) have not been read. Those next to `near` are needed first.
  struct Gap {
    std::uint64_t first = 0, end = 0, near = 0;
  };

  // Nothing if the blocks [first, end) are loaded.
  std::optional<Gap> missing(std::uint64_t first, std::uint64_t end) const;
  // Adds all records that start in [first, end), a part of a gap. If one of them is empty,
  // misplaced or overlaps another, this returns it and changes nothing.
  std::optional<meta::RecordStart> add(std::uint64_t first, std::uint64_t end, Leaves records);
  // For a complete tree whose records another node has changed. False if the record does not fit.
  bool insert(meta::RecordStart record, Extents extents);
  void erase(meta::RecordStart record);

  bool complete() const { return complete_; }
  bool unread() const { return read_.empty(); }
  // These three describe what is in memory.
  const Leaves& leaves() const { return leaves_; }
  std::size_t extents() const { return extents_; }
  std::uint64_t blocks() const { return blocks_; }
  // The leaf with the first extent that ends behind `block`.
  Leaves::const_iterator leaf_at(std::uint64_t block) const;

 private:
  friend class RecordLayout;  // makes this node's changes

  bool fits(const Leaves::value_type& leaf) const;
  void count_added(const Extents& extents);
  void count_removed(const Extents& extents);

  Leaves leaves_;
  block::BlockSet read_;  // by RecordStart::block
  bool complete_ = false;
  std::size_t extents_ = 0;
  std::uint64_t blocks_ = 0;
};

// Looks up the extents of a file, whether they are in its inode or in a tree. Results are valid
// until the extents change. A range that is not loaded fails an assertion, instead of appearing as
// a hole.
class ExtentView {
 public:
  using Refs = std::vector<std::reference_wrapper<const meta::Extent>>;

  explicit ExtentView(const Extents& in_inode) : in_inode_(&in_inode) {}
  explicit ExtentView(const ExtentTree& tree) : tree_(&tree) {}

  bool complete() const { return !tree_ || tree_->complete(); }
  std::size_t size() const { return tree_ ? tree_->extents() : in_inode_->size(); }  // in memory
  // Like map_at(). Only `block` must be loaded.
  MapRun at(std::uint64_t block, std::uint64_t end) const;
  // The first `most` extents that overlap [first, end).
  Refs in(std::uint64_t first, std::uint64_t end, std::size_t most = SIZE_MAX) const;
  Extents copy(std::uint64_t first = 0, std::uint64_t end = UINT64_MAX) const;
  // Some of the last extents in memory; empty only if there are none.
  const Extents& tail() const;
  std::uint64_t end() const { return tail().empty() ? 0 : tail().back().file_end(); }

 private:
  const Extents* in_inode_ = nullptr;
  const ExtentTree* tree_ = nullptr;
};

// How many extents do not continue their predecessor, both in the file and on the device.
std::size_t count_fragments(const ExtentView::Refs& extents);

}  // namespace etcfs::fs
