// Every activity makes progress while another node keeps using the same file or directories.
#include "daemon/node.h"
#include "sim/fakes/sim_kv.h"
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

// A delivery to a maildir. All nodes then try to collect the same message, and for that need three
// families: those of two directories, and the lower one of the file.
void deliver_and_collect(Mount& mount, const std::string& name) {
  mount.put("tmp/" + name, "message");
  EXPECT_EQ(mount.link("tmp/" + name, "new/" + name), 0);
  EXPECT_EQ(mount.unlink("tmp/" + name), 0);
  for (const std::string& found : mount.list("new")) {
    const int error = mount.rename("new/" + found, "cur/" + found);
    EXPECT_TRUE(error == 0 || error == ENOENT) << error;
  }
}

// The scenario fails if one call exceeds its time limit.
TEST(Progress, OfOperationsWithSeveralLocksWhileEtcdIsSlow) {
  for (const auto forwarding : {cluster::SharingMode::kMove, cluster::SharingMode::kAutomatic}) {
    const auto configure = [=](daemon::NodeConfig& config) {
      config.locks.sharing.mode = forwarding;
    };
    scenario({.configure = configure}, [](Cluster& cluster) {
      Mount* nodes[] = {&cluster.mount("a"), &cluster.mount("b"), &cluster.mount("c")};
      for (const char* directory : {"tmp", "new", "cur"}) ASSERT_EQ(nodes[0]->mkdir(directory), 0);
      int running = 0;
      for (Mount* node : nodes) {
        node->kv().set_options({.latency_min = 30ms, .latency_max = 40ms});
        node->spawn([&, node, prefix = std::to_string(running++)] {
          for (int i = 0; i < 3; ++i) deliver_and_collect(*node, prefix + std::to_string(i));
          --running;
        });
      }
      while (running > 0) rt::sleep_for(100ms);
      EXPECT_EQ(nodes[0]->list("cur").size(), 9U);
    });
  }
}

TEST(Progress, WhileAnotherNodeWrites) { run_every_activity_against(Activity::kSmallWrite); }

TEST(Progress, WhileAnotherNodeTruncates) { run_every_activity_against(Activity::kTruncate); }

TEST(Progress, WhileAnotherNodeUsesAMapping) { run_every_activity_against(Activity::kMapping); }

TEST(Progress, WhileAnotherNodeReads) { run_every_activity_against(Activity::kRead); }

}  // namespace
}  // namespace etcfs::sim
