// etcfs_sim: runs simulated clusters, one seed after the other, until one goes wrong.
#include <spdlog/fmt/fmt.h>

#include <CLI/CLI.hpp>
#include <cstdio>
#include <map>
#include <string>

#include "rt/rt.h"
#include "sim/simulate.h"

namespace {

using etcfs::sim::SimOptions;
using etcfs::sim::SimReport;
using Faults = std::map<std::string, std::size_t>;

constexpr int kViolation = 1, kInconclusive = 3;

std::string list(const Faults& faults) {
  std::string text;
  for (const auto& [fault, times] : faults) text += ", " + fault + " " + std::to_string(times);
  return text;
}

int run_seeds(const std::string& program, SimOptions options, std::uint64_t runs, bool keep_going) {
  std::uint64_t done = 0, wrong = 0, inconclusive = 0, operations = 0;
  double seconds = 0;
  Faults faults;
  std::string replays;
  for (; done < runs && (keep_going || wrong == 0); done++, options.seed++) {
    // Printed first, so that it also precedes an assertion, a sanitizer report or a timeout.
    const std::string command = program + " " + replay_arguments(options);
    fmt::print("{}  # ", command);
    std::fflush(stdout);
    const SimReport r = simulate(options);
    const char* verdict = r.right ? "right" : r.inconclusive ? "INCONCLUSIVE" : "WRONG";
    fmt::print("{}, trace {:016x}, {} operations, {} images, {} states, {:.1f} s{}\n", verdict,
               r.trace_hash, r.operations, r.images_checked, r.most_states, r.virtual_seconds,
               list(r.faults));
    operations += r.operations;
    seconds += r.virtual_seconds;
    for (const auto& [fault, times] : r.faults) faults[fault] += times;
    if (r.right) continue;
    fmt::print("{}\n", r.text);
    (r.inconclusive ? inconclusive : wrong)++;
    replays += fmt::format("{}; replay with: {}\n", verdict, command);
  }
  fmt::print("{} runs, {} wrong, {} inconclusive, {} operations, {:.1f} virtual hours{}\n{}", done,
             wrong, inconclusive, operations, seconds / 3600, list(faults), replays);
  return wrong > 0 ? kViolation : inconclusive > 0 ? kInconclusive : 0;
}

}  // namespace

int main(int argc, char** argv) {
  CLI::App app{
      "Runs whole EtcFS clusters in a deterministic simulation and checks their answers.\n"
      "Exit status 0: all runs are right, 1: a violation, 3: a run is inconclusive."};
  SimOptions options;
  std::uint64_t runs = 1;
  bool fresh = false, no_crashes = false, no_faults = false, no_caches = false, keep_going = false;
  app.add_option("--seed", options.seed, "seed of the first run; the next runs count up from it");
  app.add_flag("--new-seeds", fresh, "begin at a seed that nobody has chosen");
  app.add_option("--runs", runs, "number of runs");
  app.add_option(
         "--workload", options.workload,
         "mixed (default): all operations, with faults; contention: progress on one busy "
         "file; fences: programs that outlive a fence; forwarding: forwarded operations "
         "under faults in the middle of calls; locks: busy advisory locks, with "
         "faults; damage: a disk that returns wrong bytes; preallocation: ENOSPC on a device "
         "filled by fallocate; sharing: reads, mappings and stat of one file; "
         "sick-node: progress beside a node that half works; "
         "small-etcd: nodes that try to fill a small quota; volumes: quotas, "
         "snapshots and clones, with faults; volume-steps: one fault at each transaction "
         "of a volume request (140 runs cover all requests and faults)")
      ->check(CLI::IsMember({"mixed", "contention", "fences", "forwarding", "locks", "damage",
                             "preallocation", "sharing", "sick-node", "small-etcd", "volumes",
                             "volume-steps"}));
  app.add_option("--nodes", options.nodes, "nodes in the cluster (0: the seed chooses 1 to 3)");
  app.add_option("--steps", options.steps, "operations of clients per run, at least");
  app.add_option("--max-states", options.max_states,
                 "a run is inconclusive if the checker needs this many states")
      ->capture_default_str();
  app.add_flag("--no-crashes", no_crashes, "nodes do not crash");
  app.add_flag("--no-etcd-faults", no_faults, "no requests or replies of etcd are lost");
  app.add_flag("--no-kernel-caches", no_caches, "clients ask the filesystem every time");
  app.add_flag("--forwarding", options.forwarding,
               "nodes forward operations whenever they can, in every run");
  app.add_flag("--lying-agents", options.lying_agents,
               "fence agents do nothing and say that they have: some runs must go wrong");
  app.add_flag("--keep-going", keep_going, "go on after a run that went wrong");
  app.add_flag("-v,--verbose", options.verbose, "print the log of each run with virtual times");
  CLI11_PARSE(app, argc, argv);
  options.crashes = !no_crashes;
  options.etcd_faults = !no_faults;
  options.kernel_caches = !no_caches;
  if (fresh) options.seed = etcfs::rt::Runtime().random();
  return run_seeds(argv[0], options, runs, keep_going);
}
