// The preallocation workload: nodes take turns to fill the device by preallocating small and large
// files alternately, and then remove the large ones. The small files end up in every arena.
// The workload counts the blocks of its files itself, and accepts ENOSPC only if they fill the
// device. No faults are injected.
#pragma once

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

void run_preallocation(Cluster& cluster, unsigned nodes);

}  // namespace etcfs::sim
