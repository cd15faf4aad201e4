#include "cluster/monitoring/volume_gauges.h"

#include <algorithm>
#include <array>

#include "base/metrics.h"
#include "base/text.h"

namespace etcfs::cluster {
namespace {

using metrics::GaugeSet;
using VolumeRanking = std::vector<const VolumeState*>;  // the most urgent first
using VolumeTime = std::optional<std::int64_t> VolumeState::*;

double fullness(const VolumeState& volume) {
  double ratio = 0;
  for (const meta::Resource part : meta::kResources)
    if (volume.limit.*part > 0)
      ratio = std::max(
          ratio, static_cast<double>(volume.usage.*part) / static_cast<double>(volume.limit.*part));
  return ratio;
}

// It has all volumes. Among those without a limit, the largest comes first.
VolumeRanking by_fullness(std::span<const VolumeState> volumes) {
  VolumeRanking ranking;
  for (const VolumeState& volume : volumes) ranking.push_back(&volume);
  std::ranges::stable_sort(ranking, std::greater(), [](const VolumeState* volume) {
    return std::pair(fullness(*volume), volume->usage.blocks);
  });
  return ranking;
}

VolumeRanking by_time(std::span<const VolumeState> volumes, VolumeTime when) {
  VolumeRanking ranking;
  for (const VolumeState& volume : volumes)
    if (volume.*when) ranking.push_back(&volume);
  std::ranges::stable_sort(ranking, {}, when);
  return ranking;
}

std::set<const VolumeState*> take_in_turn(std::span<const VolumeRanking> rankings,
                                          std::size_t count) {
  std::set<const VolumeState*> taken;
  for (std::size_t rank = 0; taken.size() < count; ++rank)
    for (const VolumeRanking& ranking : rankings)
      if (rank < ranking.size() && taken.size() < count) taken.insert(ranking[rank]);
  return taken;
}

void publish_each_volume(const std::set<const VolumeState*>& volumes) {
  using Value = std::optional<std::int64_t>;
  const auto publish = [&volumes](GaugeSet gauge, auto value_of, std::uint64_t unit = 1) {
    std::vector<metrics::Sample> samples;
    for (const VolumeState* volume : volumes)
      if (const Value value = std::invoke(value_of, *volume))
        samples.push_back({{{"volume", escape_controls(volume->name)},
                            {"volume_id", std::to_string(volume->lineage.v)}},
                           static_cast<double>(*value) * static_cast<double>(unit)});
    metrics::set(gauge, std::move(samples));
  };
  const auto usage = [](meta::Resource part) {
    return [part](const VolumeState& volume) {
      const bool known = part != &meta::Amount::metadata || volume.counts_metadata;
      return known ? Value(std::max<std::int64_t>(volume.usage.*part, 0)) : std::nullopt;
    };
  };
  const auto limit = [](meta::Resource part) {
    return [part](const VolumeState& volume) {
      return volume.limit.*part > 0 ? Value(volume.limit.*part) : std::nullopt;
    };
  };
  publish(GaugeSet::kVolumeUsed, usage(&meta::Amount::blocks), kBlockBytes);
  publish(GaugeSet::kVolumeLimit, limit(&meta::Amount::blocks), kBlockBytes);
  publish(GaugeSet::kVolumeUsedInodes, usage(&meta::Amount::inodes));
  publish(GaugeSet::kVolumeLimitInodes, limit(&meta::Amount::inodes));
  publish(GaugeSet::kVolumeUsedMetadata, usage(&meta::Amount::metadata));
  publish(GaugeSet::kVolumeLimitMetadata, limit(&meta::Amount::metadata));
  publish(GaugeSet::kVolumeSnapshots, &VolumeState::snapshots);
  publish(GaugeSet::kVolumeLastSnapshot, &VolumeState::last_snapshot);
  publish(GaugeSet::kVolumeSnapshotDue, &VolumeState::snapshot_due);
  publish(GaugeSet::kVolumeReplica, &VolumeState::replicated);
}

void publish_total(GaugeSet gauge, auto value) {
  metrics::set(gauge, {{.value = static_cast<double>(value)}});
}

void publish_earliest(GaugeSet gauge, const VolumeRanking& ranking, VolumeTime when) {
  if (ranking.empty()) return metrics::set(gauge, {});
  publish_total(gauge, *(ranking.front()->*when));
}

}  // namespace

void publish_volume_gauges(std::span<const VolumeState> volumes, std::size_t listed) {
  const std::array rankings{by_fullness(volumes), by_time(volumes, &VolumeState::snapshot_due),
                            by_time(volumes, &VolumeState::replicated)};
  const auto& [fullest, due, replicas] = rankings;
  listed = std::min(listed, volumes.size());
  publish_each_volume(take_in_turn(rankings, listed));
  std::uint64_t snapshots = 0, promotion_bytes = 0;
  for (const VolumeState& volume : volumes) {
    snapshots += volume.snapshots;
    promotion_bytes += volume.promotion_bytes;
  }
  promotion_bytes == 0 ? metrics::set(GaugeSet::kPromotionBytes, {})
                       : publish_total(GaugeSet::kPromotionBytes, promotion_bytes);
  publish_total(GaugeSet::kVolumes, volumes.size());
  publish_total(GaugeSet::kOmittedVolumes, volumes.size() - listed);
  publish_total(GaugeSet::kSnapshots, snapshots);
  publish_total(GaugeSet::kFullestVolume, fullest.empty() ? 0 : fullness(*fullest.front()));
  publish_earliest(GaugeSet::kEarliestSnapshotDue, due, &VolumeState::snapshot_due);
  publish_earliest(GaugeSet::kStalestReplica, replicas, &VolumeState::replicated);
}

void withdraw_volume_gauges() {
  publish_volume_gauges({}, 0);
  for (const GaugeSet total : {GaugeSet::kVolumes, GaugeSet::kOmittedVolumes, GaugeSet::kSnapshots,
                               GaugeSet::kFullestVolume})
    metrics::set(total, {});
}

}  // namespace etcfs::cluster
