// etcfs --keep-mount: holds a mount's descriptors, so that the mount survives the death of all
// processes that serve it. The keeper needs neither the device nor etcd.
#pragma once

#include <string>

#include "base/result.h"

namespace etcfs::daemon {

// Runs until it is told to stop. Fails only at its start.
Result<void> keep_mount(const std::string& directory, const std::string& ready_file);

}  // namespace etcfs::daemon
