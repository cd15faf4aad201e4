// System calls on directory descriptors, with errors as CSI status codes.
#pragma once

#include <fcntl.h>

#include <string>
#include <string_view>
#include <vector>

#include "block/uring_files.h"
#include "csi/outcome.h"

namespace etcfs::csi {

using block::Fd;

// "cannot ACTION 'NAME': " and the text of errno. Never kNotFound, which refers to a volume.
Failure system_failure(std::string_view action, std::string_view name);

// Opens a path below `parent`, never through a symbolic link, "..", or another mount. Gives
// kNotFound if the path is missing or would need one of those.
Outcome<Fd> open_beneath(const Fd& parent, const std::string& path,
                         int flags = O_RDONLY | O_DIRECTORY);

// Opens a subdirectory that only this user can change, and creates it if necessary.
Outcome<Fd> open_private_directory(const Fd& parent, const std::string& name);

// Up to `limit` arbitrary names, sorted, without "." and "..".
Outcome<std::vector<std::string>> list_names(const Fd& directory, std::size_t limit = SIZE_MAX);

// Waits for an exclusive flock, which lasts until the descriptor is closed.
Status lock_exclusively(const Fd& file, std::string_view name);

// Sends no request to the filesystem.
bool same_inode(const Fd& one, const Fd& other);

// The descriptor's link in /proc, for calls that take only a path.
std::string path_of(const Fd& file);

std::string random_name();

}  // namespace etcfs::csi
