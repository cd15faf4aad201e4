// A workload of programs that outlive the fence of their node and carry on, also after errors.
//
// With some seeds, every node works in a directory of its own. No call may fail then, no lock may
// be lost, and the tree must match a model. With the others the nodes share files, and every result
// must be one that a crash could have left.
#pragma once

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

ScenarioReport run_fences(std::uint64_t seed, bool verbose);

}  // namespace etcfs::sim
