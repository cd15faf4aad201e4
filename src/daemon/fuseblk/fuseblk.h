// Mounting with the type fuseblk, the only FUSE type for which the kernel sends SYNCFS and waits
// for DESTROY (docs/decisions/0004-fuseblk.md).
#pragma once

#include <string>

namespace etcfs::daemon {

inline constexpr const char* kFuseblkType = "fuseblk.etcfs";

// Calls mount(2) on an empty loop device that the kernel frees with the mount. The mount table
// shows `source`. `mountpoint` is absolute. Returns the step that failed and why, or an empty
// string.
std::string mount_fuseblk(const std::string& source, const std::string& mountpoint,
                          unsigned long flags, const std::string& data);

}  // namespace etcfs::daemon
