// Every activity makes progress while another node keeps using the same file.
#include "sim/scenarios/contention.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

void run_every_activity_against(Activity other) {
  for (unsigned n = 0; n < static_cast<unsigned>(Activity::kCount); n++) {
    SCOPED_TRACE("activity " + std::to_string(n));
    for (const Nanos latency : {4ms, 100ms})
      scenario({}, [&](Cluster& cluster) {
        run_contention(cluster, {{other}, {static_cast<Activity>(n)}}, latency);
      });
  }
}

TEST(Progress, WhileAnotherNodeWrites) { run_every_activity_against(Activity::kSmallWrite); }

TEST(Progress, WhileAnotherNodeTruncates) { run_every_activity_against(Activity::kTruncate); }

TEST(Progress, WhileAnotherNodeUsesAMapping) { run_every_activity_against(Activity::kMapping); }

TEST(Progress, WhileAnotherNodeReads) { run_every_activity_against(Activity::kRead); }

}  // namespace
}  // namespace etcfs::sim
