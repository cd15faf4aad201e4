// The process of the CSI driver.
#pragma once

#include "csi/outcome.h"
#include "csi/settings.h"

namespace etcfs::csi {

// Serves until SIGTERM or SIGINT, and ends the process. Call it before any thread starts.
[[noreturn]] void serve(const Settings& settings);

// Whether a driver answers on the endpoint, with or without its filesystem.
Status probe(const Settings& settings);

}  // namespace etcfs::csi
