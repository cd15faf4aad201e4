// The sharing workload: nodes read, map, write and stat one file through their kernels' page
// caches. Every access must see what was stored before it began, also by a mapping on another node.
#pragma once

#include <cstdint>

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

ScenarioReport run_sharing(std::uint64_t seed, bool verbose);

}  // namespace etcfs::sim
