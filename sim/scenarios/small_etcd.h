// The small-etcd workload: all nodes at once write, punch, create, set attributes, clone and delete
// on an etcd with a small quota, with crashes and lost messages. In half of the runs the nodes may
// call neither Status nor Compact.
//
// The alarm NOSPACE fails the run. So does a failed fsync, a refused deletion or overwrite, the
// loss of an accepted write, and an etcd that stays full after the files are deleted.
#pragma once

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

// `nodes` is 0 if the seed chooses it.
ScenarioReport run_small_etcd(std::uint64_t seed, unsigned nodes, bool verbose);

}  // namespace etcfs::sim
