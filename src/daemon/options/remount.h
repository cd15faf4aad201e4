// Mount commands that meet an existing mount. They run in the caller's process, not in the daemon.
#pragma once

#include <string>
#include <vector>

#include "daemon/config.h"

namespace etcfs::daemon {

// Whether a live daemon already serves this node of this filesystem on config.mountpoint.
bool already_mounted(const Config& config);

// Replaces the kernel's flags of the mount on config.mountpoint. Options of the daemon may be
// repeated, as fstab does, but not changed. A change to read-only returns when all writes are
// durable.
Result<void> remount(const Config& config, std::vector<std::string>& warnings);

// The same for `umount -r`: makes the mount read-only and keeps its other flags.
Result<void> remount_read_only(const std::string& mountpoint);

}  // namespace etcfs::daemon
