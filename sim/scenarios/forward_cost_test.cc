// Forwarded operations: the rates and costs of shared patterns, in virtual time.
#include "daemon/node.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"
#include "sim/scenarios/forwarding.h"

namespace etcfs::sim {
namespace {

struct PatternCost {
  double per_second = 0;
  double handoffs = 0, commits = 0, round_trips = 0;  // per step
};
using PatternStep = std::function<void(Mount&, const std::string& process, int step)>;

// One process per node. The costs are those after a warm-up of a third of the steps.
PatternCost run_pattern(int nodes, Nanos pause, const PatternStep& step, int steps = 60) {
  PatternCost cost;
  scenario({}, [&](Cluster& cluster) {
    std::vector<Mount*> mounts;
    for (int i = 0; i < nodes; ++i) mounts.push_back(&cluster.mount("n" + std::to_string(i)));
    ASSERT_EQ(mounts[0]->mkdir("d"), 0);
    for (int i = 0; i < 20; ++i) mounts[0]->put("d/s" + std::to_string(i), std::string(1000, 'x'));
    for (Mount* mount : mounts) mount->chdir("d");
    rt::sleep_for(2s);
    const auto totals = [&] {
      PatternCost sum{.per_second = std::chrono::duration<double>(rt::now() - Time{}).count(),
                      .round_trips = double(cluster.network().requests())};
      for (Mount* mount : mounts) {
        sum.handoffs += double(mount->node().locks().counters().releases);
        sum.commits += double(mount->node().stream().counters().transactions);
      }
      return sum;
    };
    int done = 0, running = nodes;
    PatternCost first, last;
    for (Mount* mount : mounts)
      mount->spawn([&, mount] {
        for (int n = 0; done < nodes * steps * 3 / 2; ++n, rt::sleep_for(pause)) {
          step(*mount, mount->host().name(), n);
          if (++done == nodes * steps / 2) first = totals();
          if (done == nodes * steps * 3 / 2) last = totals();
        }
        --running;
      });
    while (running > 0) rt::sleep_for(10ms);
    const double count = nodes * steps;
    cost = {count / (last.per_second - first.per_second), (last.handoffs - first.handoffs) / count,
            (last.commits - first.commits) / count, (last.round_trips - first.round_trips) / count};
  });
  std::printf("%d nodes: %.0f per second; %.2f handoffs, %.2f commits, %.1f round trips each\n",
              nodes, cost.per_second, cost.handoffs, cost.commits, cost.round_trips);
  return cost;
}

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

TEST(Forwarding, AppendsToOneLogScale) {
  std::map<Mount*, File> logs;
  expect_scaling(
      [&](Mount& mount, const std::string&, int step) {
        if (step == 0) logs[&mount] = mount.open("s0", O_WRONLY | O_APPEND);
        EXPECT_EQ(mount.write(logs.at(&mount), 0, std::string(100, 'x'), {.append = true}), 0);
      },
      1.1, 1.1);
}

TEST(Forwarding, ChurnInOneDirectoryScales) { expect_scaling(churn, 3.5, 8); }

TEST(Forwarding, BurstsAndOpensForReadingKeepTheLock) {
  EXPECT_LE(run_pattern(2, 20us, churn, 300).round_trips, 0.1);
  const auto read = [](Mount& mount, const std::string&, int) { (void)mount.get("s1"); };
  EXPECT_EQ(run_pattern(3, 5ms, read).round_trips, 0);
  const auto update = [](Mount& mount, const std::string&, int) {
    const File file = mount.open("s" + std::to_string(random_below(20)), O_RDWR);
    EXPECT_EQ(mount.write(file, 0, mount.read(file, 0, 1000)), 0);
    mount.close(file);
  };
  EXPECT_EQ(run_pattern(3, 5ms, update).round_trips, 0);
}

}  // namespace
}  // namespace etcfs::sim
