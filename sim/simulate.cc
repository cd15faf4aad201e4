#include "sim/simulate.h"

#include "base/metrics.h"
#include "rt/random.h"
#include "sim/scenarios/contention.h"
#include "sim/scenarios/damage.h"
#include "sim/scenarios/fences.h"
#include "sim/scenarios/forwarding.h"
#include "sim/scenarios/lockers.h"
#include "sim/scenarios/preallocation.h"
#include "sim/scenarios/sharing.h"
#include "sim/scenarios/sick_node.h"
#include "sim/scenarios/small_etcd.h"
#include "sim/volumes/workload.h"
#include "sim/world.h"

namespace etcfs::sim {

namespace {

SimReport run_workload(const SimOptions& options) {
  if (options.workload == "mixed") return simulate_world(options);
  if (options.workload == "volumes") return simulate_volumes(options);
  if (options.workload == "volume-steps") return simulate_volume_steps(options);
  rt::Random random(options.seed);
  const unsigned nodes =
      options.nodes > 0 ? options.nodes : 2 + static_cast<unsigned>(random.below(2));
  const ClusterOptions setup{.seed = options.seed,
                             .device_bytes = (64 + random.below(192)) * kMiB,
                             .in_place = random.below(3) == 0,
                             .verbose = options.verbose,
                             .random_tuning = true};
  const auto script = [&](Cluster& cluster) {
    if (options.workload == "contention")
      run_contention(cluster, random_contention_plan(nodes), 500us * (1 << random.below(8)));
    else
      run_preallocation(cluster, nodes);
  };
  const ScenarioReport report = [&] {
    if (options.workload == "damage") return run_damage(options.seed, options.verbose);
    if (options.workload == "fences") return run_fences(options.seed, options.verbose);
    if (options.workload == "locks") return run_lockers(options.seed, options.verbose);
    if (options.workload == "forwarding") return run_forwarding(options.seed, options.verbose);
    if (options.workload == "sharing") return run_sharing(options.seed, options.verbose);
    if (options.workload == "sick-node") return run_sick_node(options.seed, options.verbose);
    if (options.workload == "small-etcd")
      return run_small_etcd(options.seed, options.nodes, options.verbose);
    return Cluster::run(setup, script);
  }();
  return {.right = report.failure.empty(),
          .text = report.failure,
          .trace_hash = report.trace_hash,
          .operations = report.operations,
          .images_checked = report.failure.empty() ? 1U : 0U,
          .virtual_seconds = std::chrono::duration<double>(report.duration).count()};
}

}  // namespace

SimReport simulate(const SimOptions& options) {
  using metrics::Counter;
  const std::map<std::string, Counter> counted{
      {"forwarded", Counter::kForwardedDone},
      {"forwarded in vain", Counter::kForwardedRefused},
      {"forwarded without reply", Counter::kForwardedUnknown}};
  for (const auto& [name, counter] : counted) metrics::set(counter, 0);
  SimReport report = run_workload(options);
  for (const auto& [name, counter] : counted)
    if (const std::uint64_t times = metrics::value(counter); times > 0) report.faults[name] = times;
  return report;
}

std::string replay_arguments(const SimOptions& options) {
  const SimOptions defaults;
  std::string text = "--seed " + std::to_string(options.seed);
  if (options.workload != defaults.workload) text += " --workload " + options.workload;
  if (options.nodes != defaults.nodes) text += " --nodes " + std::to_string(options.nodes);
  if (options.steps != defaults.steps) text += " --steps " + std::to_string(options.steps);
  if (options.max_states != defaults.max_states)
    text += " --max-states " + std::to_string(options.max_states);
  if (!options.crashes) text += " --no-crashes";
  if (!options.etcd_faults) text += " --no-etcd-faults";
  if (!options.kernel_caches) text += " --no-kernel-caches";
  if (options.forwarding) text += " --forwarding";
  if (options.lying_agents) text += " --lying-agents";
  return text;
}

}  // namespace etcfs::sim
