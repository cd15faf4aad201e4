// The comparison of a device with etcd, for `check`, `fsck` and `doctor`.
#pragma once

#include <optional>
#include <string>

#include "block/stamps/device_check.h"
#include "check/finding.h"
#include "ctl/session.h"

namespace etcfs::ctl {

// Opens the device read-only. On an error, `why` is the line to print. Blocks.
Result<block::DeviceState> inspect_device(const Context& context, const std::string& path,
                                          std::string& why);

// Nullopt if the device matches.
std::optional<check::Finding> device_finding(const Context& context,
                                             const block::DeviceState& state);

}  // namespace etcfs::ctl
