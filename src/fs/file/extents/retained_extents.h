// RetainedExtents: the extent maps of fragmented files whose lock this node has released. With the
// next lock, ExtentStore reads only the records that have changed. No member blocks.
#pragma once

#include <cstddef>
#include <list>
#include <map>
#include <optional>

#include "fs/file/extents/stored_extents.h"

namespace etcfs::fs {

class RetainedExtents {
 public:
  static constexpr std::size_t kMaxExtents = 500'000;  // besides those of the latest file

  void retain(Ino file, ExtentRecords map) {
    take(file);
    while (extents_ > kMaxExtents) take(oldest_first_.front());
    extents_ += map.tree.extents();
    files_.emplace(file, Retained{std::move(map), oldest_first_.insert(oldest_first_.end(), file)});
  }
  bool contains(Ino file) const { return files_.contains(file); }
  std::optional<ExtentRecords> take(Ino file) {
    auto node = files_.extract(file);
    if (node.empty()) return std::nullopt;
    extents_ -= node.mapped().map.tree.extents();
    oldest_first_.erase(node.mapped().position);
    return std::move(node.mapped().map);
  }

 private:
  struct Retained {
    ExtentRecords map;
    std::list<Ino>::iterator position;
  };

  std::map<Ino, Retained> files_;
  std::list<Ino> oldest_first_;
  std::size_t extents_ = 0;
};

}  // namespace etcfs::fs
