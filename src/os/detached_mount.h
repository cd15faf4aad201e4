// Mounts that have no mount point, and that end with the last file that is open in them.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "base/result.h"
#include "block/uring_files.h"

namespace etcfs::os {

using block::Fd;
using MountParameters = std::vector<std::pair<std::string, std::string>>;  // no value: a flag

// Returns an O_PATH descriptor of the root.
Result<Fd> mount_detached(const char* type, const MountParameters& parameters = {});
// `connection` is an unused descriptor of /dev/fuse. With a `device`, the type is fuseblk.
Result<Fd> mount_detached_fuse(int connection, const std::string& device = {},
                               const MountParameters& more = {});

// False before the mount, and after an unmount or an abort.
bool is_connected(int fuse_connection);
// A path that leads to the descriptor's file, for the calling thread.
std::string path_of(const Fd& file);

}  // namespace etcfs::os
