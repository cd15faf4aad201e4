// Options that are accepted, but do not do what they say.
#pragma once

#include <string>
#include <vector>

#include "daemon/config.h"

namespace etcfs::daemon {

// One warning for each. `mount_options` is the -o list that `config` was made from.
std::vector<std::string> ineffective_options(const Config& config,
                                             const std::string& mount_options);

}  // namespace etcfs::daemon
