// What the tests of forwarded operations and of loans share: a served directory, and the costs of a
// pattern of work.
#pragma once

#include "base/metrics.h"
#include "daemon/node.h"
#include "sim/fakes/sim_kv.h"
#include "sim/fakes/sim_network.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"
#include "sim/scenarios/forwarding.h"

namespace etcfs::sim {

inline std::uint64_t forwarded() { return metrics::value(metrics::Counter::kForwardedDone); }

template <class T>
Result<void> outcome_of(const Result<T>& result) {
  return result ? Result<void>{} : result.error();
}

// Two nodes, of which one serves the directory d with the file d/log.
struct Served {
  explicit Served(Cluster& nodes)
      : cluster(nodes), server(&nodes.mount("a")), sender(&nodes.mount("b")) {
    EXPECT_EQ(server->mkdir("d", 01777), 0);
    server->put("d/log", "start\n");
    server->put("d/old", "old");
    directory = server->stat("d").ino;
    server->chdir("d");
    sender->chdir("d");
    for (int turns = 0; !is_forwarded() || turns == 0; ++turns, std::swap(server, sender)) {
      if (turns == 20) cluster.fail("no node serves the directory");
      EXPECT_EQ(sender->create("probe", O_WRONLY), 0);
      rt::sleep_for(30ms);
    }
    log = sender->open("log", O_WRONLY | O_APPEND);
  }
  bool is_forwarded() const {
    const std::uint64_t before = forwarded();
    (void)sender->stat("old");
    return forwarded() > before;
  }
  int append(const std::string& line) {
    return request(*sender, "append", [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_CHECK(sender->fs().write(caller, log.ino, log.handle, 0, std::as_bytes(std::span(line)),
                                     {.append = true}));
      return {};
    });
  }
  bool has_inode(Ino ino) const {
    return !cluster.etcd().range({cluster.keys().inode(ino)}, {})->kvs.empty();
  }

  Cluster& cluster;
  Mount *server, *sender;
  Ino directory;
  File log;
};

inline void with_service(const std::function<void(Served&)>& script, std::uint64_t seed = 1) {
  scenario(forwarding_options(seed), [&](Cluster& cluster) {
    Served served(cluster);
    script(served);
  });
}

struct PatternCost {
  double per_second = 0;
  double handoffs = 0, commits = 0, round_trips = 0;  // per step
};
using PatternStep = std::function<void(Mount&, const std::string& process, int step)>;

// One process per node. The costs are those after a warm-up of a third of the steps.
inline PatternCost run_pattern(int nodes, Nanos pause, const PatternStep& step, int steps = 60) {
  PatternCost cost;
  scenario({}, [&](Cluster& cluster) {
    std::vector<Mount*> mounts;
    for (int i = 0; i < nodes; ++i) mounts.push_back(&cluster.mount("n" + std::to_string(i)));
    ASSERT_EQ(mounts[0]->mkdir("d"), 0);
    for (int i = 0; i < 20; ++i) mounts[0]->put("d/s" + std::to_string(i), std::string(1000, 'x'));
    for (Mount* mount : mounts) mount->chdir("d");
    rt::sleep_for(2s);
    const auto totals = [&] {
      PatternCost sum{.per_second = in_seconds(rt::now() - Time{}),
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

}  // namespace etcfs::sim
