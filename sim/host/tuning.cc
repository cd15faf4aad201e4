#include "sim/host/tuning.h"

#include <array>
#include <cmath>
#include <stdexcept>
#include <variant>

#include "daemon/node.h"
#include "rt/random.h"

namespace etcfs::sim {
namespace {

using cluster::SharingMode;
using cluster::SharingTuning;

struct Tunable {
  std::string_view name;
  std::variant<Nanos SharingTuning::*, unsigned SharingTuning::*, double SharingTuning::*> field;
};

#define ETCFS_TUNABLE(name) \
  Tunable { #name, &SharingTuning::name }
constexpr std::array kTunables{ETCFS_TUNABLE(pause),
                               ETCFS_TUNABLE(busy_requests),
                               ETCFS_TUNABLE(idle_gap),
                               ETCFS_TUNABLE(busy_idle_gap),
                               ETCFS_TUNABLE(requests_per_change),
                               ETCFS_TUNABLE(recent),
                               ETCFS_TUNABLE(memory),
                               ETCFS_TUNABLE(file_memory),
                               ETCFS_TUNABLE(first_turn),
                               ETCFS_TUNABLE(age_per_turn),
                               ETCFS_TUNABLE(turn),
                               ETCFS_TUNABLE(writers_turn),
                               ETCFS_TUNABLE(round),
                               ETCFS_TUNABLE(shortest_turn),
                               ETCFS_TUNABLE(longest_turn),
                               ETCFS_TUNABLE(turn_per_handoff),
                               ETCFS_TUNABLE(turn_per_absence),
                               ETCFS_TUNABLE(quiet_holding),
                               ETCFS_TUNABLE(holdings_per_quiet),
                               ETCFS_TUNABLE(spread_requests),
                               ETCFS_TUNABLE(unchanged_turns),
                               ETCFS_TUNABLE(foreign_files),
                               ETCFS_TUNABLE(late_creates),
                               ETCFS_TUNABLE(dirty_files),
                               ETCFS_TUNABLE(bytes_per_answer),
                               ETCFS_TUNABLE(window),
                               ETCFS_TUNABLE(window_runs),
                               ETCFS_TUNABLE(bias),
                               ETCFS_TUNABLE(doubt),
                               ETCFS_TUNABLE(changes_to_serve),
                               ETCFS_TUNABLE(switch_commits),
                               ETCFS_TUNABLE(handoffs_per_run),
                               ETCFS_TUNABLE(trips_per_request),
                               ETCFS_TUNABLE(first_backoff),
                               ETCFS_TUNABLE(longest_backoff),
                               ETCFS_TUNABLE(review),
                               ETCFS_TUNABLE(attribute_lease),
                               ETCFS_TUNABLE(forwarded_writes),
                               ETCFS_TUNABLE(loan_idle),
                               ETCFS_TUNABLE(lock_changes)};
#undef ETCFS_TUNABLE

// `change` gets and returns the value; that of a duration in milliseconds.
void edit(SharingTuning& tuning, const Tunable& tunable,
          const std::function<double(double)>& change) {
  if (const auto* field = std::get_if<Nanos SharingTuning::*>(&tunable.field))
    tuning.** field =
        Nanos(std::llround(change(static_cast<double>((tuning.**field).count()) / 1e6) * 1e6));
  if (const auto* field = std::get_if<unsigned SharingTuning::*>(&tunable.field))
    tuning.** field = static_cast<unsigned>(std::ceil(change(tuning.**field)));
  if (const auto* field = std::get_if<double SharingTuning::*>(&tunable.field))
    tuning.** field = change(tuning.**field);
}

}  // namespace

std::function<void(daemon::NodeConfig&)> with_tuning(const std::string& mode,
                                                     const std::vector<std::string>& settings) {
  SharingTuning tuning{.mode = mode == "move"      ? SharingMode::kMove
                               : mode == "forward" ? SharingMode::kForward
                                                   : SharingMode::kAutomatic};
  for (const std::string& setting : settings) {
    const std::size_t equals = setting.find('=');
    const auto tunable = std::ranges::find(kTunables, setting.substr(0, equals), &Tunable::name);
    char* end = nullptr;
    const double value = equals == std::string::npos ? -1 : std::strtod(&setting[equals + 1], &end);
    if (tunable == kTunables.end() || !(value >= 0 && value <= 1e9) || *end != '\0' ||
        equals + 1 == setting.size())
      throw std::invalid_argument(
          "'" + setting + "' is not NAME=NUMBER with a name from src/cluster/sharing/tuning.h");
    edit(tuning, *tunable, [value](double) { return value; });
  }
  return [tuning](daemon::NodeConfig& config) { config.locks.sharing = tuning; };
}

// The simulator's checks limit the time of an operation, so no constant more than doubles.
void draw_tuning(std::uint64_t seed, daemon::NodeConfig& config) {
  rt::Random of_cluster(seed * 0x9e3779b97f4a7c15);
  if (of_cluster.below(2) == 0) return;
  rt::Random random(of_cluster.next() + (of_cluster.below(2) == 0 ? config.name.back() : 0));
  for (const Tunable& tunable : kTunables)
    edit(config.locks.sharing, tunable, [&](double value) {
      return value * std::exp2(static_cast<double>(random.below(301)) / 100 - 2);
    });
}

}  // namespace etcfs::sim
