// Which filesystem a command is about, and how to reach its etcd. Options on the command line come
// first, then a mount or a configuration file, then the environment.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "ctl/session.h"

namespace etcfs::ctl {

struct Target {
  Common common;
  std::optional<Nanos> ttl;  // of the mount or the file
  std::vector<std::string> warnings;
};

// `path` is any path on a mount. It and `config_file` may be empty.
Result<Target> find_target(const Common& given, const std::string& path,
                           const std::string& config_file);

// Splits a path into the mount point and the rest, without a lookup on the mount, which could wait
// for a lock. The mount point is empty if the path leads to none.
std::pair<std::string, std::string> split_at_mount(const std::string& path);

// The inode of `path` if it is on a local mount of the filesystem that `common` names. The file is
// synced first, so that etcd has its extents.
std::optional<Ino> inode_on_mount(const Common& common, const std::string& path);

}  // namespace etcfs::ctl
