// DiscardedFiles: the files and directories of this mount that lost acknowledged changes and have
// not been rewritten since. They must not get a new name, because the program that renames them
// takes them for complete. No member blocks.
#pragma once

#include <map>
#include <vector>

#include "base/ids.h"
#include "base/memory_file.h"

namespace etcfs::fs {

struct Discarded {
  Ino ino;
  Ino directory;  // that has the file's name; for a directory, itself
};

class DiscardedFiles {
 public:
  explicit DiscardedFiles(MemoryFile* memory) : memory_(memory) {}  // may be null

  void add(Discarded file) {
    Item& item = items_[file.ino];
    item.directory = file.directory;
    // A full table would make the next process give up the epoch.
    if (items_.size() <= MemoryFile::kMaxDiscarded / 2)
      item.kept.put(memory_, MemoryFile::Table::kDiscarded, {file.ino.v, file.directory.v});
  }
  bool erase(Ino ino) { return !items_.empty() && items_.erase(ino) > 0; }
  bool empty() const { return items_.empty(); }
  bool contains(Ino ino) const { return items_.contains(ino); }
  std::vector<Discarded> all() const {
    std::vector<Discarded> out;
    out.reserve(items_.size());
    for (const auto& [ino, item] : items_) out.push_back({ino, item.directory});
    return out;
  }

 private:
  struct Item {
    Ino directory;
    Kept kept;
  };

  MemoryFile* const memory_;
  std::map<Ino, Item> items_;
};

}  // namespace etcfs::fs
