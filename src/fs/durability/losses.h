// What a fence has cost a mount, and what has been done about the holders of its lost locks.
#pragma once

#include <map>
#include <string>
#include <utility>
#include <vector>

#include "fs/types.h"

namespace etcfs::fs {

struct RejoinLosses {
  std::vector<Ino> files;  // and directories
  std::size_t locks = 0;   // descriptors that lost their advisory locks
  std::size_t repeated_files = 0;
  // Where inodes still are that should have lost that name: the directory and the name.
  std::map<Ino, std::pair<Ino, std::string>> kept_names;
};

// A descriptor through which advisory locks were taken.
struct LockedHandle {
  Handle handle = 0;
  Ino ino;
  bool holders_pending = true;
};

struct StoppedHolders {
  std::vector<Handle> handles;  // of the processes that live on
  std::vector<Ino> mapped;      // files that those have mapped
  std::vector<Ino> abandoned;   // files that killed processes had open for writing
  bool unidentified = false;    // the holder of some lock was not found
};

}  // namespace etcfs::fs
