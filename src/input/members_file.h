// The file of the option members-file: the endpoints of etcd's members, one in each line. A file
// that is missing or malformed lists none.
#pragma once

#include <string>
#include <vector>

#include "base/result.h"

namespace etcfs::input {

// The listed endpoints, or `configured` if there are none.
std::vector<std::string> current_members(const std::vector<std::string>& configured,
                                         const std::string& path);
// Either list may be outdated, so a client starts with both.
std::vector<std::string> with_known_members(std::vector<std::string> configured,
                                            const std::string& path);

Result<void> write_members_file(const std::string& path, const std::vector<std::string>& endpoints);

}  // namespace etcfs::input
