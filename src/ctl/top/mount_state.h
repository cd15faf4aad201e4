// The state of a local mount, from its daemon's status page.
#pragma once

#include <ostream>
#include <span>
#include <string>

#include "base/result.h"

namespace etcfs::ctl {

inline constexpr const char* kFailedMountCause =
    "it fails all calls, because of on-loss=fail or norejoin";
inline constexpr const char* kFailedMountRemedy =
    "Stop its programs, unmount it and mount it again.";

// Such as "ready" or "failed". `device` is the mount's MAJOR:MINOR.
Result<std::string> mount_state(const std::string& device);
// The number of its files and directories that are marked as having lost changes.
Result<std::uint64_t> discarded_files(const std::string& device);

// For a command that has failed: says so if one of its arguments lies on a failed mount. It sends
// no request to any mount, because that could wait.
void explain_failed_mount(std::span<char* const> arguments, std::ostream& err);

}  // namespace etcfs::ctl
