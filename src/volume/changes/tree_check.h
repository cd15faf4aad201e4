// TreeCheck: tells whether the records of a manifest form one tree with the right link counts.
#pragma once

#include <deque>

#include "meta/schema/volumes.h"

namespace etcfs::volume {

// Add all entries, and then the inodes in ascending order. Each error is kCorrupt with a message.
class TreeCheck {
 public:
  Result<void> add_entry(Ino directory, std::string_view name, const meta::Dirent& dirent);
  Result<void> add_inode(Ino ino, const meta::Inode& inode);
  Result<void> finish();

 private:
  struct Link {
    Ino target, directory;
    std::uint32_t type = 0;
  };
  struct Directory {
    Ino ino, parent;
    bool reached = false;
  };
  Directory* find(Ino ino);

  std::deque<Link> links_;   // those that no inode has taken yet
  std::vector<Ino> listed_;  // the directories that have entries
  std::vector<Directory> directories_;
  Ino has_reserved_name_;  // the first directory with an entry `.snapshots`
};

}  // namespace etcfs::volume
