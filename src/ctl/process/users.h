// Finds the other processes of this host that use a device or a mount. The results are for a
// message, such as " (etcfs, pid 71)", and are empty if no such process is visible.
#pragma once

#include <string>

namespace etcfs::ctl {

std::string users_of(const std::string& device);
// Those with an open file or their working directory there, other than the daemon.
std::string users_of_mount(const std::string& mountpoint);

}  // namespace etcfs::ctl
