// Translates between paths and inode numbers by reading etcd, so it never waits for a lock.
#pragma once

#include <map>
#include <set>

#include "ctl/session.h"

namespace etcfs::ctl {

// Visits the keys under a prefix page by page, each page at the newest revision. Blocks.
Result<void> for_each_key(const Context& context, const std::string& prefix,
                          const std::function<Result<void>(const meta::KeyValue&)>& visit);

// Resolves `path` from the directory `from`. kNotFound also if it meets a symbolic link. Blocks.
Result<Ino> resolve_path(const Context& context, Ino from, const std::string& path);

class PathFinder {
 public:
  // `wanted` holds every inode for which path_of() will be called.
  PathFinder(const Context& context, std::set<Ino> wanted)
      : context_(context), wanted_(std::move(wanted)) {}

  // A path from the root of the filesystem; empty if the inode has no name. Blocks.
  Result<std::string> path_of(Ino ino);

 private:
  struct Link {
    Ino directory;
    std::string name;
  };
  Result<void> find_link(Ino ino);
  Result<void> scan(const std::string& prefix);

  const Context& context_;
  const std::set<Ino> wanted_;
  std::map<Ino, Link> links_;  // of directories and wanted inodes
  std::set<std::string> scanned_;
};

}  // namespace etcfs::ctl
