// Runs one simulation. The options determine the run completely.
#pragma once

#include <cstdint>
#include <map>
#include <string>

namespace etcfs::sim {

struct SimOptions {
  std::uint64_t seed = 1;
  std::string workload = "mixed";  // etcfs_sim --help lists the others
  unsigned nodes = 0;              // 0: the seed chooses up to 3
  bool verbose = false;            // prints the log with simulated times

  // For the mixed workload. "volumes" uses steps, crashes and etcd_faults.
  unsigned steps = 300;                // minimum number of client operations
  std::size_t max_states = 2'000'000;  // see History::check()
  bool crashes = true;
  bool etcd_faults = true;    // lost and late messages, also between nodes
  bool lying_agents = false;  // fence agents report success without fencing
  bool forwarding = false;    // every run forwards whenever it can, and not just one in four
  bool kernel_caches = true;  // clients answer from the kernel's cache if they can
};

struct SimReport {
  bool right = true;
  bool inconclusive = false;     // not right, but only because the checker reached max_states
  std::string text;              // describes the failure
  std::uint64_t trace_hash = 0;  // of all calls, answers and scheduling decisions
  std::size_t operations = 0, images_checked = 0, most_states = 0;
  double virtual_seconds = 0;
  std::map<std::string, std::size_t> faults;  // counts by kind
};

SimReport simulate(const SimOptions& options);

// The arguments with which etcfs_sim repeats the run.
std::string replay_arguments(const SimOptions& options);

}  // namespace etcfs::sim
