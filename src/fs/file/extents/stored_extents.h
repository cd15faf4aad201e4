// StoredExtents: what ExtentStore keeps of a file beside its inode record. Only it and its helper
// ExtentUpdate change this.
#pragma once

#include <cstdint>
#include <optional>
#include <utility>

#include "fs/file/extents/record_layout.h"
#include "rt/rt.h"

namespace etcfs::fs {

class StoredExtents {
 public:
  // The extents of a file that keeps them in x/ records, once they are loaded.
  const Extents& external() const { return external_; }
  std::uint64_t external_blocks() const {
    if (!blocks_) blocks_ = meta::count_blocks(external_);
    return *blocks_;
  }
  // The committed size and extents are on their way to those of a write set.
  bool committing() const { return committing_; }

 private:
  friend class ExtentStore;
  friend class ExtentUpdate;

  void assign(Extents extents, RecordStarts records) {
    external_ = std::move(extents);
    records_ = std::move(records);
    blocks_.reset();
  }

  Extents external_;
  RecordStarts records_;                         // the x/ records that hold them
  mutable std::optional<std::uint64_t> blocks_;  // their sum, once it was needed
  Revision read_at_;                             // of the load, if there was one
  rt::Mutex loading_;
  bool committing_ = false;
};

}  // namespace etcfs::fs
