// The host's users and groups. The packages bundle their own glibc, which cannot load the NSS
// modules of a newer distribution, so the host's getent looks up what glibc does not find.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

namespace etcfs::ctl {

enum class AccountKind { kUser, kGroup };

// These block the thread.
std::optional<std::uint32_t> account_id(AccountKind kind, const std::string& name);
// The result lacks the unknown IDs.
std::map<std::uint32_t, std::string> account_names(AccountKind kind,
                                                   const std::vector<std::uint32_t>& ids);

}  // namespace etcfs::ctl
