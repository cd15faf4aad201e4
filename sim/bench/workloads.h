// The workloads of the simulated benchmark, and their measurement in virtual time.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

enum class BenchStep : std::uint8_t {
  kChurn,    // create, write, stat, unlink
  kCreate,   // a file that stays
  kStat,     // of one of the files that all nodes use
  kRead,     // likewise
  kReplace,  // likewise, by a rename
  kSession,  // likewise, rewritten under flock
  kTouch,    // likewise, its times
  kAppend,   // to a log of all nodes
  kOwnLog,   // to a log of the process
  kList,
  kDeliver,  // write, rename into another directory, list that, unlink
  kJob,      // mkdir, write, unlink, rmdir
  kLink,     // create, link, unlink both
  kCopy,     // a file of 16 writes, then unlink
  kCount
};

struct BenchWorkload {
  static BenchWorkload draw(std::uint64_t seed);
  std::string describe() const;

  std::uint64_t seed = 1;
  unsigned nodes = 2, processes = 1, directories = 1;  // processes on each node
  std::vector<BenchStep>
      mix;  // each step draws from it; empty: shell loops that touch, stat and remove
  Nanos pause{}, first_nodes_pause{};  // after each step, on average
  Nanos commit = 3ms, round_trip = 200us;
};

struct BenchResult {
  double per_second = 0;  // steps of all nodes
  double node_per_second =
      0;  // the geometric mean over the nodes, so that starving one does not pay
  Nanos p99{};
  double handoffs = 0, commits = 0, round_trips = 0;  // per step
  std::string failure;
};

BenchResult measure(const BenchWorkload& workload,
                    const std::function<void(daemon::NodeConfig&)>& configure = {},
                    bool verbose = false);

}  // namespace etcfs::sim
