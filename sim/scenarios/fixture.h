// Runs a Cluster scenario as a GoogleTest test.
#pragma once

#include <gtest/gtest.h>
#include <sys/stat.h>

#include <cerrno>

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

using NameList = std::vector<std::string>;

// Errors in the log.
constexpr const char* kDamage = "the scrubber found damage";
constexpr const char* kQuarantined =
    "arena quarantined; unmount all nodes and run etcfsctl fsck --repair";

inline void scenario(const ClusterOptions& options, const std::function<void(Cluster&)>& script) {
  SCOPED_TRACE("seed " + std::to_string(options.seed));
  EXPECT_EQ(Cluster::run(options, script).failure, "");
}

// Runs `script` twice: with both arguments naming one node, and with two nodes.
inline void on_one_and_two_nodes(const std::function<void(Mount&, Mount&)>& script) {
  for (const bool two : {false, true}) {
    SCOPED_TRACE(two ? "two nodes" : "one node");
    scenario({}, [&](Cluster& cluster) {
      Mount& a = cluster.mount("a");
      script(a, two ? cluster.mount("b") : a);
    });
  }
}

}  // namespace etcfs::sim
