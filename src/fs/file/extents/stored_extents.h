// StoredExtents: what ExtentStore keeps of a file beside its inode record. Only it and its helper
// ExtentUpdate change this.
#pragma once

#include <cstdint>

#include "fs/file/extents/extent_tree.h"
#include "rt/rt.h"

namespace etcfs::fs {

// What has been read of a file's x/ records.
struct ExtentRecords {
  ExtentTree tree;
  Revision current_at;  // they include every change up to this revision, and perhaps later ones
  std::uint64_t page_blocks = 0;  // the range whose records should fill one reply; 0: unknown
};

class StoredExtents {
 public:
  const ExtentTree& tree() const { return records_.tree; }
  // The committed size and extents are on their way to those of a write set.
  bool committing() const { return committing_; }

 private:
  friend class ExtentStore;
  friend class ExtentUpdate;

  ExtentRecords records_;
  rt::Mutex loading_;
  bool committing_ = false;
};

}  // namespace etcfs::fs
