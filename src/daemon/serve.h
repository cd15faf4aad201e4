// The entry points of a serving process, and its exit statuses. See lifecycle/daemon.h.
#pragma once

#include "daemon/background.h"
#include "daemon/config.h"
#include "daemon/supervisor.h"

namespace etcfs::daemon {

enum ExitStatus {
  kClean = 0,
  kFailedToStart = 1,
  kMountFailed = 32,  // kFailedToStart as a helper of mount(8)
  kWasFenced = 3,
  kDataLost = 5,     // the last write-back failed
  kLeftInHaste = 4,  // a second signal while stopping: what was not yet in etcd is lost
};

// Blocks the OS thread until the end. Signals must be blocked by the caller.
int serve(const Config& config, Startup& startup, const Supervised& supervised);

// Fails if a serving process could not continue a mount with these settings.
// `uuid` is that of the mounted filesystem in hexadecimal, or empty if it is unknown.
Result<void> check_reload(Config config, const std::string& uuid);

}  // namespace etcfs::daemon
