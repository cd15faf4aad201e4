// Costs of shared directories with the kernel's sequence of requests, in virtual time.
#include <gtest/gtest.h>

#include <algorithm>

#include "sim/bench/workloads.h"
#include "sim/host/tuning.h"

namespace etcfs::sim {
namespace {

BenchResult measure_in(const std::string& mode, const BenchWorkload& workload) {
  const BenchResult result = measure(workload, with_tuning(mode, {}));
  EXPECT_EQ(result.failure, "");
  return result;
}

TEST(SharingBench, PacedWorkCanBeServedWholeAndGetsTheFasterMode) {
  using enum BenchStep;
  for (const BenchStep step : {kChurn, kReplace, kDeliver, kLink, kAppend}) {
    const BenchWorkload workload{
        .nodes = 4, .mix = {step}, .pause = 20ms, .first_nodes_pause = 20ms};
    const BenchResult served = measure_in("forward", workload);
    EXPECT_LE(served.handoffs, 0.05) << workload.describe();
    // With links, the policy settles on forwarding, which is the slower mode.
    const double moved = step == kLink ? 0 : measure_in("move", workload).node_per_second;
    const BenchResult chosen = measure_in("automatic", workload);
    EXPECT_GE(chosen.node_per_second, 0.9 * std::max(served.node_per_second, moved))
        << workload.describe();
    EXPECT_LE(chosen.p99, 40ms) << workload.describe();
  }
}

TEST(SharingBench, BusyNodesTakeTurns) {
  const BenchResult result = measure_in("automatic", {.nodes = 2, .mix = {BenchStep::kCreate}});
  EXPECT_LE(result.round_trips, 0.1);
  EXPECT_LE(result.handoffs, 0.02);
}

TEST(SharingBench, ASeedRepeatsItsResult) {
  const BenchWorkload workload{
      .nodes = 3, .mix = {BenchStep::kJob}, .pause = 50ms, .first_nodes_pause = 50ms};
  EXPECT_EQ(measure_in("forward", workload).per_second, measure_in("forward", workload).per_second);
}

TEST(SharingBench, RefusesAnUnknownSetting) {
  EXPECT_THROW((void)with_tuning("automatic", {"paws=3"}), std::invalid_argument);
}

}  // namespace
}  // namespace etcfs::sim
