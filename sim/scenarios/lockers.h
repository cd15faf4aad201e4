// A workload of processes that lock a few files so often that the lists get masters, while nodes
// restart, hang, and lose etcd or each other.
//
// No two processes may hold conflicting locks, a fenced holder keeps its lock only if nobody has
// had it since, and only a conflict refuses a request. No lock and no live tenure remains at the
// end.
#pragma once

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

ScenarioReport run_lockers(std::uint64_t seed, bool verbose);

}  // namespace etcfs::sim
