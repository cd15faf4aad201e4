// FileRecord: the data path's access to the inode of a regular file. Size, times and inline extents
// follow the data, so they are staged here until a Transaction stores the record.
#pragma once

#include <algorithm>
#include <cstdint>
#include <utility>
#include <vector>

#include "fs/cache/inode_state.h"

namespace etcfs::fs {

class FileRecord {
 public:
  explicit FileRecord(InodeState& file) : file_(file) {}

  void resize(std::uint64_t size) { file_.size_ = size; }
  void grow_to(std::uint64_t size) { resize(std::max(file_.size_, size)); }
  // True if the times were stored until now.
  bool touch(WallTime now) {
    file_.record_.mtime = file_.record_.ctime = now;
    return !std::exchange(file_.unstored_times_, true);
  }
  // After touch(): the attributes that a previous process had not stored.
  void restore(WallTime mtime, WallTime ctime, std::uint32_t mode) {
    file_.record_.mtime = mtime;
    file_.record_.ctime = ctime;
    file_.record_.mode = mode;
  }
  void note_times_stored() { file_.unstored_times_ = false; }
  // The file is again what its record says.
  void discard_staged() {
    resize(file_.record_.size);
    note_times_stored();
  }

  // For ExtentStore and ExtentUpdate, which go on to store or erase the record.
  std::vector<meta::Extent>& inline_extents() { return file_.record_.extents; }
  void limit_stored_size(std::uint64_t size) {
    file_.record_.size = std::min(file_.record_.size, size);
  }
  void mark_deleting() { file_.record_.deleting = true; }
  void clear() {
    inline_extents().clear();
    file_.record_.external_extents = false;
    limit_stored_size(0);
    discard_staged();
  }

 private:
  InodeState& file_;
};

}  // namespace etcfs::fs
