// The simulator's workloads for volumes, quotas, snapshots and clones.
#pragma once

#include "sim/simulate.h"

namespace etcfs::sim {

// Several users on each node change files, volumes and snapshots, with faults at random moments.
SimReport simulate_volumes(const SimOptions& options);

// The seed chooses one request and one kind of fault. That fault is injected at the request's first
// etcd transaction, in a new cluster at its second, and so on until its jobs have ended.
// kVolumeStepCases consecutive seeds cover all combinations.
SimReport simulate_volume_steps(const SimOptions& options);
inline constexpr unsigned kVolumeStepCases = 10 * 14;

}  // namespace etcfs::sim
