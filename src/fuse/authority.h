// Decides who may send control requests: those for volumes and snapshots, and the extended
// attributes `system.etcfs.*`. They need CAP_SYS_ADMIN in the daemon's user namespace.
//
// A FUSE request carries no capabilities. The daemon reads them from /proc, which does not show a
// caller outside its pid namespace. Such a caller presents the proof (volume/control_ioctl.h).
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "fs/types.h"

namespace etcfs::fuse {

// The value of volume::kProofAttribute: a secret of this process.
const std::string& authority_proof();

bool may_control(const fs::Caller& caller, std::string_view proof);

bool is_control_attribute(std::string_view name);

// The name of an extended attribute without any proof at its end. Nothing if the name is that of a
// control request that the caller may not send.
std::optional<std::string_view> admit_attribute(const fs::Caller& caller, std::string_view name);

}  // namespace etcfs::fuse
