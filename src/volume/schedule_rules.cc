#include "volume/schedule_rules.h"

#include <fmt/format.h>

#include <algorithm>
#include <ctime>
#include <set>
#include <utility>

namespace etcfs::volume {

bool is_older(const meta::SnapshotInfo& snapshot, const meta::SnapshotInfo& other) {
  if (snapshot.record.carried || other.record.carried)
    return snapshot.record.created < other.record.created;
  return snapshot.id > other.id;
}

// After a wrong clock, is_older() is not transitive for a mixture of both kinds.
void sort_oldest_first(std::vector<meta::SnapshotInfo>& snapshots) {
  std::ranges::sort(snapshots, std::greater(), &meta::SnapshotInfo::id);
  if (std::ranges::any_of(snapshots, &meta::Snapshot::carried, &meta::SnapshotInfo::record))
    std::ranges::stable_sort(snapshots, {}, [](const auto& one) { return one.record.created; });
}

void add_if_scheduled(ScheduledSnapshots& snapshots, SnapshotId id, const meta::Snapshot& record) {
  if (record.scheduled_hour != 0 && !record.removed)
    snapshots[id] = {record.scheduled_hour, record.carried};
}

bool is_snapshot_due(meta::Schedule schedule, const ScheduledSnapshots& snapshots,
                     std::uint64_t hour) {
  return std::ranges::any_of(meta::kSchedulePeriods, [&](const meta::SchedulePeriod& period) {
    return schedule.*period.count > 0 && std::ranges::none_of(snapshots, [&](const auto& taken) {
             return period.of(taken.second.hour) == period.of(hour);
           });
  });
}

// Only periods with a snapshot count, so an outage removes nothing.
std::vector<SnapshotId> expired_snapshots(meta::Schedule schedule,
                                          const ScheduledSnapshots& snapshots) {
  if (!schedule.active()) return {};
  using Taken = std::pair<SnapshotId, std::uint64_t>;
  std::vector<Taken> newest_first;
  for (const auto& [id, snapshot] : snapshots) newest_first.emplace_back(id, snapshot.hour);
  if (std::ranges::any_of(snapshots, [](const auto& taken) { return taken.second.carried; }))
    std::ranges::stable_sort(newest_first, std::greater(), &Taken::second);
  std::set<SnapshotId> kept;
  for (const meta::SchedulePeriod& period : meta::kSchedulePeriods) {
    std::map<std::uint64_t, SnapshotId> first_in;
    for (const auto& [id, hour] : newest_first)
      if (first_in.size() < schedule.*period.count || first_in.contains(period.of(hour)))
        first_in[period.of(hour)] = id;
    for (const auto& [number, id] : first_in) kept.insert(id);
  }
  std::vector<SnapshotId> expired;
  for (auto it = newest_first.rbegin(); it != newest_first.rend(); ++it)
    if (!kept.contains(it->first)) expired.push_back(it->first);
  return expired;
}

void change_schedule(meta::Volume& volume, const meta::ControlRequest& request) {
  const auto over = [&request](meta::Schedule old) {
    return meta::Schedule{request.hourly.value_or(old.hourly), request.daily.value_or(old.daily),
                          request.weekly.value_or(old.weekly)};
  };
  const bool resumes = !volume.schedule.active() && over({}).active();
  if (volume.schedule.active() && request.hourly == 0U && request.daily == 0U &&
      request.weekly == 0U)
    volume.paused_schedule = volume.schedule;
  volume.schedule = over(resumes ? std::exchange(volume.paused_schedule, {}) : volume.schedule);
}

std::string scheduled_name(std::uint64_t hour) {
  const auto seconds = static_cast<std::time_t>(hour * 3600);
  std::tm parts{};
  if (::gmtime_r(&seconds, &parts) == nullptr) return fmt::format("auto-{}", hour);
  return fmt::format("auto-{:04}{:02}{:02}T{:02}Z", parts.tm_year + 1900, parts.tm_mon + 1,
                     parts.tm_mday, parts.tm_hour);
}

}  // namespace etcfs::volume
