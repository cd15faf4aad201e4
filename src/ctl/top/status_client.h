// Reads the status page from the daemon of a local mount. Uses neither the mount nor etcd.
#pragma once

#include <string>

#include "base/result.h"

namespace etcfs::ctl {

// Returns the page as JSON text. `device` is the mount's MAJOR:MINOR. Gives up if the daemon is
// silent for two seconds.
Result<std::string> fetch_status(const std::string& device);

}  // namespace etcfs::ctl
