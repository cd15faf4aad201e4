// Translates between paths and inode numbers by reading etcd, so it never waits for a lock.
#pragma once

#include <map>
#include <set>

#include "ctl/session.h"
#include "volume/path_finder.h"

namespace etcfs::ctl {

volume::KeyReader reader_of(const Context& context);  // of the newest revision

// Visits the keys under a prefix page by page, each page at the newest revision. Blocks.
Result<void> for_each_key(const Context& context, const std::string& prefix,
                          const std::function<Result<void>(const meta::KeyValue&)>& visit);

// Resolves `path` from the directory `from`. kNotFound also if it meets a symbolic link. Blocks.
Result<Ino> resolve_path(const Context& context, Ino from, const std::string& path);

// The paths of those `inodes` that are at or below `top`. Below the root, an inode without a name
// has an empty path. Blocks.
Result<std::map<Ino, std::string>> paths_below(const Context& context, Ino top,
                                               const std::set<Ino>& inodes);

}  // namespace etcfs::ctl
