// etcfsctl sync: a durability barrier for a mount on this machine, on any kernel.
#pragma once

#include <ostream>
#include <string>

namespace etcfs::ctl {

// Blocks until all changes made through the mount are durable. Returns the exit status.
int sync_mount(const std::string& mountpoint, std::ostream& err);

}  // namespace etcfs::ctl
