// etcfs --keep-mount: holds a mount's descriptors, so that the mount survives the death of all
// processes that serve it. The keeper needs neither the device nor etcd.
#pragma once

#include <string>

namespace etcfs::daemon {

// Runs until it is told to stop. Returns why it cannot start, or an empty string.
std::string keep_mount(const std::string& directory, const std::string& ready_file);

}  // namespace etcfs::daemon
