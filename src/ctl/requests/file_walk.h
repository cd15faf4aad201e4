// For the verbs that ask a mount to work on each file of a tree.
#pragma once

#include <sys/stat.h>

#include <cstdint>
#include <functional>
#include <string>

#include "base/result.h"

namespace etcfs::ctl {

using FileVisitor = std::function<Result<void>(const std::string& path, const struct stat& status)>;

// Visits the regular files at or below `path` that are not empty. It stays on one filesystem,
// follows no symbolic link, and skips what is deleted meanwhile.
Result<void> for_each_file(const std::string& path, const FileVisitor& visit);

}  // namespace etcfs::ctl
