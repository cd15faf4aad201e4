// DiscardedFiles: the files and directories of this mount that lost acknowledged changes, and what
// programs must therefore not do with them. No member blocks.
#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/memory_file.h"

namespace etcfs::fs {

struct Discarded {
  // It must not get a new name, because the program that renames it takes it for complete.
  static constexpr std::uint64_t kIncomplete = 1;
  // It has lost a new name, so a program may take its old name for a spare one.
  static constexpr std::uint64_t kMisplaced = 2;
  // A process that was writing it has been killed. That process's successor starts from the file.
  static constexpr std::uint64_t kAbandoned = 4;

  // The marks take the place of the directory's index, which is always 0.
  MemoryFile::Record record() const { return {ino.v, directory.v | marks}; }
  static Discarded of(const MemoryFile::Record& record) {
    const Ino packed{record[1]};
    return {Ino{record[0]}, Ino(packed.family(), 0), packed.index()};
  }

  Ino ino;
  Ino directory;  // that has the file's name; for a directory, itself
  std::uint64_t marks = kIncomplete;
};

class DiscardedFiles {
 public:
  explicit DiscardedFiles(MemoryFile* memory) : memory_(memory) {}  // may be null

  void add(Discarded file) {
    Item& item = items_[file.ino];
    item.directory = file.directory;
    set_marks(file.ino, (item.marks & ~Discarded::kAbandoned) | file.marks);
  }
  // For the log. A restarted process does not know the paths.
  void set_path(Ino ino, std::string path) {
    if (const auto found = items_.find(ino); found != items_.end())
      found->second.path = std::move(path);
  }
  std::string path(Ino ino) const {
    const auto found = items_.find(ino);
    return found != items_.end() ? found->second.path : std::string();
  }
  void abandon(Ino ino) {
    if (has(ino, Discarded::kIncomplete))
      set_marks(ino, items_.at(ino).marks | Discarded::kAbandoned);
  }
  // Removes the marks, and returns whether the inode had any of them.
  bool take(Ino ino, std::uint64_t marks) {
    if (!has(ino, marks)) return false;
    set_marks(ino, items_.at(ino).marks & ~marks);
    return true;
  }
  bool erase(Ino ino) { return !items_.empty() && items_.erase(ino) > 0; }
  bool empty() const { return items_.empty(); }
  std::size_t size() const { return items_.size(); }
  bool has_file_of(Family family) const {
    const auto next = items_.upper_bound(Ino(family, 0));
    return next != items_.end() && next->first.family() == family;
  }
  std::vector<Ino> after(Ino last, std::size_t limit) const {
    std::vector<Ino> out;
    for (auto it = items_.upper_bound(last); it != items_.end() && out.size() < limit; ++it)
      out.push_back(it->first);
    return out;
  }
  bool any_incomplete() const {
    return std::ranges::any_of(
        items_, [](const auto& item) { return (item.second.marks & Discarded::kIncomplete) != 0; });
  }
  bool has(Ino ino, std::uint64_t marks) const {
    const auto found = items_.find(ino);
    return found != items_.end() && (found->second.marks & marks) != 0;
  }
  std::vector<Discarded> all() const {
    std::vector<Discarded> out;
    out.reserve(items_.size());
    for (const auto& [ino, item] : items_) out.push_back({ino, item.directory, item.marks});
    return out;
  }

 private:
  struct Item {
    Ino directory;
    std::uint64_t marks = 0;
    std::string path;
    Kept kept;
  };

  void set_marks(Ino ino, std::uint64_t marks) {
    if (marks == 0) return (void)items_.erase(ino);
    Item& item = items_.at(ino);
    item.marks = marks;
    // A full table would make the next process give up the epoch.
    if (items_.size() <= MemoryFile::kMaxDiscarded / 2)
      item.kept.put(memory_, MemoryFile::Table::kDiscarded,
                    Discarded{ino, item.directory, marks}.record());
  }

  MemoryFile* const memory_;
  std::map<Ino, Item> items_;
};

}  // namespace etcfs::fs
