// Mounting with the type fuseblk, the only FUSE type for which the kernel sends SYNCFS and waits
// for DESTROY (docs/decisions/0004-fuseblk.md).
#pragma once

#include <string>

#include "base/result.h"

namespace etcfs::daemon {

inline constexpr const char* kFuseblkType = "fuseblk.etcfs";

// Calls mount(2) on a loop device that begins with `signature`, and that the kernel frees with the
// mount. The mount table shows `source`. `mountpoint` is absolute. A failure names its step.
Result<void> mount_fuseblk(const std::string& source, const std::string& mountpoint,
                           unsigned long flags, const std::string& data,
                           const std::string& signature);

}  // namespace etcfs::daemon
