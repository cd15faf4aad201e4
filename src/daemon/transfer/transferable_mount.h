// etcfs --handover-dir: a mount that passes from one process, or container, to the next.
#pragma once

#include <functional>

#include "daemon/config.h"
#include "daemon/supervisor.h"

namespace etcfs::daemon {

// Creates and resolves the mount point without a request to a mount there, which may have no
// server, and selects the host's node of the device.
Result<void> resolve_transferable_paths(Config& config);

// Like supervise(), but takes over the mount of `config.handover_dir` if there is one, and yields
// it to a successor. Otherwise it calls `before_new_mount` and mounts.
int supervise_transferable(const Config& config, Supervision how,
                           const std::function<void()>& before_new_mount);

}  // namespace etcfs::daemon
