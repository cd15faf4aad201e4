// DirectoryPaths: finds the paths of directories for one request. It reads under the ordinary
// locks, so it sees every rename that has returned on any node.
#pragma once

#include <map>
#include <string>

#include "base/path_walk.h"
#include "fs/request/operation_runner.h"

namespace etcfs::fs {

class DirectoryPaths {
 public:
  explicit DirectoryPaths(OperationRunner& runner) : runner_(runner) {}

  // From the root of the filesystem, such as "/a/b". Blocks.
  Result<std::string> path_of(Ino directory);

 private:
  struct Search {
    WallTime changed;  // the directory's ctime at the start, which a rename sets
    std::string next;  // the first name of its parent that has not been examined
  };

  // Adds the directory to `links_`, together with the siblings that it passes.
  Result<void> find_link(Attempt& a, Ino directory, Search& search);

  OperationRunner& runner_;
  std::map<Ino, NameLink> links_;
};

}  // namespace etcfs::fs
