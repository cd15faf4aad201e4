// TreeCheck: tells whether the records of a manifest form one tree with the right link counts.
#pragma once

#include <deque>
#include <queue>

#include "meta/schema/volumes.h"

namespace etcfs::volume {

// Add all entries, and then the inodes in ascending order. Each error is kCorrupt with a message.
class TreeCheck {
 public:
  Result<void> add_entry(Ino directory, std::string_view name, const meta::Dirent& dirent);
  Result<void> add_inode(Ino ino, const meta::Inode& inode);
  Result<void> finish();  // may block

 private:
  struct Link {
    Ino target, directory;
    std::uint32_t type = 0;
    bool operator>(const Link& other) const { return target > other.target; }
  };
  struct Directory {
    Ino ino, parent;
    bool reached = false;
  };
  Directory* find(Ino ino);

  // Those that no inode has taken yet. Sorting them at once would hold the event loop.
  std::priority_queue<Link, std::deque<Link>, std::greater<>> links_;
  std::vector<Ino> listed_;  // the directories that have entries
  std::vector<Directory> directories_;
  Ino has_reserved_name_;  // the first directory with an entry `.snapshots`
};

}  // namespace etcfs::volume
