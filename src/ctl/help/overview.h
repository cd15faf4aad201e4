// The list of commands in `etcfsctl --help`.
#pragma once

#include <map>
#include <string>

namespace etcfs::ctl {

// Groups the commands by task. `summaries` must have exactly the commands that the groups name.
std::string command_overview(const std::map<std::string, std::string>& summaries);

}  // namespace etcfs::ctl
