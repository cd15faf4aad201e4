// Forwarded operations: the rates and costs of shared patterns, in virtual time.
#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {
namespace {

void expect_scaling(const PatternStep& step, double commits, double round_trips) {
  const PatternCost two = run_pattern(2, 5ms, step), six = run_pattern(6, 5ms, step);
  EXPECT_GE(six.per_second, 1.8 * two.per_second);
  for (const PatternCost& cost : {two, six}) {
    EXPECT_LE(cost.handoffs, 0.02);
    EXPECT_LE(cost.commits, commits);
    EXPECT_LE(cost.round_trips, round_trips);
  }
}

void churn(Mount& mount, const std::string& process, int step) {
  const std::string name = process + "." + std::to_string(step);
  EXPECT_EQ(mount.create(name, O_WRONLY), 0);
  const File file = mount.open(name, O_WRONLY);
  EXPECT_EQ(mount.write(file, 0, std::string(1000, 'x')), 0);
  mount.close(file);
  EXPECT_EQ(mount.stat(name).size, 1000U);
  EXPECT_EQ(mount.unlink(name), 0);
}

PatternStep appends() {
  return [logs = std::map<Mount*, File>()](Mount& mount, const std::string&, int step) mutable {
    if (step == 0) logs[&mount] = mount.open("s0", O_WRONLY | O_APPEND);
    EXPECT_EQ(mount.write(logs.at(&mount), 0, std::string(100, 'x'), {.append = true}), 0);
  };
}

PatternStep with_slow_etcd(const PatternStep& work) {
  return [=](Mount& mount, const std::string& process, int step) {
    if (step == 0) mount.kv().set_options({.latency_min = 8ms, .latency_max = 12ms});
    work(mount, process, step);
  };
}

TEST(Forwarding, AppendsToOneLogScale) { expect_scaling(appends(), 1.1, 1.1); }

TEST(Forwarding, ChurnInOneDirectoryScales) { expect_scaling(churn, 3.5, 8); }

// These handoffs are too slow for an ordinary offer, so only a trial can start a service.
TEST(Forwarding, ResumesAfterABurstWithASlowEtcd) {
  const auto work = [](Mount& mount, const std::string& process, int step) {
    const int rounds = step == 40 && process == "n0" ? 200 : 1;
    for (int round = 0; round < rounds; ++round) churn(mount, process, step);
  };
  // The measurement must begin after the burst, which lasts for up to 600 steps of each node.
  EXPECT_LE(run_pattern(3, 5ms, with_slow_etcd(work), 1200).handoffs, 0.02);
}

// Each change waits for the turns of all other nodes, which takes longer than the policy's window.
TEST(Forwarding, StartsBehindALongQueue) {
  for (const PatternStep& work : {appends(), PatternStep(churn)})
    EXPECT_LE(run_pattern(16, 5ms, with_slow_etcd(work), 20).handoffs, 0.02);
}

TEST(Forwarding, BurstsAndMereReadersKeepTheLock) {
  EXPECT_LE(run_pattern(2, 20us, churn, 300).round_trips, 0.1);
  const auto read = [](Mount& mount, const std::string&, int) { (void)mount.get("s1"); };
  EXPECT_EQ(run_pattern(3, 5ms, read).round_trips, 0);
}

}  // namespace
}  // namespace etcfs::sim
