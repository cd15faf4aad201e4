// Users and groups on the command line and in reports.
#pragma once

#include "ctl/volumes/common.h"

namespace etcfs::ctl {

const char* owner_kind_name(meta::Owner::Kind kind);
// A number is always an ID, so that it means the same on every host.
Result<meta::Owner> parse_owner_argument(meta::Owner::Kind kind, const std::string& text);

// Adds the field "owners". `quota set` learns the usage only of an owner with a limit.
Json& add_owners(Json& json, const std::vector<meta::OwnerInfo>& owners, bool numeric = false,
                 bool after_set = false);
std::string owners_as_table(const std::vector<meta::OwnerInfo>& owners, bool numeric = false);

}  // namespace etcfs::ctl
