// The contention workload: processes on several nodes use one fragmented file on a slow device
// without pause. No process stops before all have finished their rounds, so an operation that
// makes progress only when the others rest exceeds the time limit. No faults are injected.
#pragma once

#include <vector>

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

enum class Activity {
  kRead,
  kDirectRead,
  kReadTail,  // across the end of the file
  kSmallWrite,
  kLargeWrite,  // not aligned to blocks
  kSyncedWrite,
  kAppend,
  kTruncate,
  kFallocate,
  kMapping,  // a page fault with readahead, then writeback of one page
  kStat,
  kNamespace,  // link, rename, list and unlink
  kCount
};

// Each inner list names the processes of one node.
using ContentionPlan = std::vector<std::vector<Activity>>;

ContentionPlan random_contention_plan(unsigned nodes);
void run_contention(Cluster& cluster, const ContentionPlan& plan, Nanos device_latency);

}  // namespace etcfs::sim
