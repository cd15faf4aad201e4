// The forwarding workload: processes on several nodes append to one log and create, rename, read
// and unlink files in one directory. They also increment counters under flock, which needs loans.
// Meanwhile requests are lost, and nodes restart or are fenced in the middle of calls. Each change
// must take effect once, and each file stay usable while it is in use.
#pragma once

#include <cstdint>
#include <functional>
#include <string>

#include "fs/legacy.h"
#include "fs/types.h"
#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

// Nodes that journal and rejoin, and forward whenever they can.
ClusterOptions forwarding_options(std::uint64_t seed);

// One request of the kernel. As the FUSE session does, this repeats it after a restart or a fence,
// unless the reply cache has it: then `replay` gets the effect. Returns an errno value. The caller
// is no fiber of the node.
int request(Mount& mount, const std::string& what,
            const std::function<Result<void>(const fs::Caller&)>& body,
            const std::function<Result<void>(const fs::Effect&)>& replay = {});

ScenarioReport run_forwarding(std::uint64_t seed, bool verbose);

}  // namespace etcfs::sim
