// PathFinder finds the paths of inodes by reading etcd, so it never waits for a lock.
#pragma once

#include <functional>
#include <map>
#include <set>
#include <string>

#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::volume {

using KeyReader = std::function<Result<meta::RangeReply>(const meta::RangeOp&)>;  // blocks

// Visits the keys under a prefix page by page.
Result<void> for_each_key(const KeyReader& read, const std::string& prefix,
                          const std::function<Result<void>(const meta::KeyValue&)>& visit);

class PathFinder {
 public:
  // `wanted` holds every inode for which path_of() will be called.
  PathFinder(KeyReader read, const meta::Keys& keys, std::set<Ino> wanted)
      : read_(std::move(read)), keys_(keys), wanted_(std::move(wanted)) {}

  // A path from the root of the filesystem; empty if the inode has no name. Blocks.
  Result<std::string> path_of(Ino ino);

 private:
  struct Link {
    Ino directory;
    std::string name;
  };
  Result<void> find_link(Ino ino);
  Result<void> scan(const std::string& prefix);

  const KeyReader read_;
  const meta::Keys& keys_;
  const std::set<Ino> wanted_;
  std::map<Ino, Link> links_;  // of directories and wanted inodes
  std::set<std::string> scanned_;
};

}  // namespace etcfs::volume
