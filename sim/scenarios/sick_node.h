// The workload "sick-node": one node half works, or all have the same trouble.
//
// Every call of a healthy node must succeed within a bound. The sick node must be fenced in time
// if it cannot serve, and nobody otherwise. No lock may be lost that no other node has wanted.
#pragma once

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

ScenarioReport run_sick_node(std::uint64_t seed, bool verbose);

}  // namespace etcfs::sim
