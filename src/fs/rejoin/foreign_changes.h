// ForeignChanges tells whether another node has changed an inode since the end of this node's
// previous epoch. The first answer about an inode is final, so ask before this node changes it.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string_view>

#include "fs/rejoin/inode_versions.h"
#include "fs/request/operation_runner.h"

namespace etcfs::fs {

class ForeignChanges {
 public:
  struct Deps {
    Lifecycle& lifecycle;
    OperationRunner& runner;
  };
  explicit ForeignChanges(const Deps& deps) : d_(deps) {}

  // Before this call, no inode counts as changed.
  void begin(const InodeVersions& loaded) { versions_.emplace(loaded); }
  void note_created_here(Ino ino) { changed_.try_emplace(ino, false); }

  // All of these block, and take the inode's lock so that its last holder commits.
  Result<bool> is_changed(Ino ino);
  Result<bool> is_changed(Ino directory, std::string_view name);  // false if the name is free
  // Returns the changed ones. That includes those whose locks do not come, as when a dead node may
  // still be writing in place.
  Result<std::set<Ino>> select_changed(std::vector<Ino> inodes);

 private:
  Result<bool> compare(Ino ino);

  const Deps d_;
  std::optional<InodeVersions> versions_;
  std::map<Ino, bool> changed_;
};

}  // namespace etcfs::fs
