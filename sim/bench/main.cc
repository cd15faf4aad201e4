// etcfs_sim_bench: measures shared directories in virtual time (docs/architecture/sharing.md).
#include <fmt/format.h>

#include <CLI/CLI.hpp>
#include <algorithm>
#include <cstdio>

#include "sim/bench/workloads.h"
#include "sim/host/tuning.h"

namespace {

using etcfs::sim::BenchResult;
using etcfs::sim::BenchWorkload;

struct Options {
  std::uint64_t seed = 1, runs = 200;
  std::vector<std::string> modes{"automatic", "move", "forward"}, settings;
  std::vector<unsigned> script_nodes;
  double commit_ms = 0;
  bool verbose = false;
};

BenchResult run_one(const Options& options, const BenchWorkload& workload,
                    const std::string& mode) {
  const BenchResult r =
      measure(workload, etcfs::sim::with_tuning(mode, options.settings), options.verbose);
  if (!r.failure.empty())
    throw std::runtime_error(workload.describe() + ", " + mode + ": " + r.failure);
  fmt::print(
      "{:>4} {:<9} {:>8.0f}/s {:>9.2f}/s/node  p99 {:>7.1f} ms {:>6.2f} handoffs {:>6.2f} commits "
      "{:>6.1f} round trips  {}\n",
      workload.seed, mode, r.per_second, r.node_per_second,
      static_cast<double>(r.p99.count()) / 1e6, r.handoffs, r.commits, r.round_trips,
      workload.describe());
  std::fflush(stdout);
  return r;
}

void run_all(const Options& options) {
  std::vector<BenchWorkload> workloads;
  for (const unsigned nodes : options.script_nodes)
    workloads.push_back({.seed = options.seed, .nodes = nodes});
  for (std::uint64_t run = 0; run < options.runs && options.script_nodes.empty(); ++run)
    workloads.push_back(BenchWorkload::draw(options.seed + run));
  std::vector<double> ratios;
  for (BenchWorkload& workload : workloads) {
    if (options.commit_ms > 0)
      workload.commit = etcfs::Nanos(static_cast<std::int64_t>(options.commit_ms * 1e6));
    double automatic = 0, forced = 0;
    for (const std::string& mode : options.modes) {
      double& best = mode == "automatic" ? automatic : forced;
      best = std::max(best, run_one(options, workload, mode).node_per_second);
    }
    if (automatic > 0 && forced > 0) ratios.push_back(automatic / forced);
  }
  if (ratios.empty()) return;
  std::ranges::sort(ratios);
  fmt::print("against the better forced mode: {} of {} reach 0.8; least {:.2f}, median {:.2f}\n",
             ratios.end() - std::ranges::lower_bound(ratios, 0.8), ratios.size(), ratios.front(),
             ratios.at(ratios.size() / 2));
}

}  // namespace

int main(int argc, char** argv) try {
  CLI::App app{
      "Measures workloads that several nodes share, in virtual time. Each node has its own CPU."};
  Options options;
  app.add_option("--seed", options.seed, "of the first drawn workload")->capture_default_str();
  app.add_option("--runs", options.runs, "number of drawn workloads")->capture_default_str();
  app.add_option("--script", options.script_nodes,
                 "instead, run shell loops on these numbers of nodes")
      ->check(CLI::Range(1, 64));
  app.add_option("--commit", options.commit_ms,
                 "milliseconds per commit (default: drawn, or 3 with --script)")
      ->check(CLI::Range(0.6, 200.0));
  app.add_option("--modes", options.modes, "the shipped policy, and the two forced modes")
      ->check(CLI::IsMember(options.modes))
      ->capture_default_str();
  app.add_option("--set", options.settings,
                 "NAME=VALUE: a field of SharingTuning; durations are in milliseconds");
  app.add_flag("-v,--verbose", options.verbose, "print the nodes' logs");
  CLI11_PARSE(app, argc, argv);
  run_all(options);
  return 0;
} catch (const std::exception& error) {
  std::fprintf(stderr, "etcfs_sim_bench: %s\n", error.what());
  return 1;
}
