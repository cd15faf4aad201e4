#include "sim/scenarios/preallocation.h"

#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

TEST(Preallocation, EnospcOnlyWhenTheDeviceIsFull) {
  for (unsigned nodes = 1; nodes <= 3; nodes++)
    for (const bool in_place : {false, true})
      scenario({.seed = nodes, .in_place = in_place},
               [&](Cluster& cluster) { run_preallocation(cluster, nodes); });
}

}  // namespace
}  // namespace etcfs::sim
