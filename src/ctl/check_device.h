// The comparison of a device with etcd, for `check`, `fsck` and `doctor`.
#pragma once

#include <string>

#include "block/stamps/device_check.h"
#include "ctl/session.h"

namespace etcfs::ctl {

// Opens the device read-only. A failure has a message. Blocks.
Result<block::DeviceState> inspect_device(const Context& context, const std::string& path);

}  // namespace etcfs::ctl
