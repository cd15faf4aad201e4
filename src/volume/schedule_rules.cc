#include "volume/schedule_rules.h"

#include <fmt/format.h>

#include <algorithm>
#include <ctime>
#include <set>
#include <utility>

namespace etcfs::volume {

bool is_snapshot_due(meta::Schedule schedule, const ScheduledSnapshots& snapshots,
                     std::uint64_t hour) {
  return std::ranges::any_of(meta::kSchedulePeriods, [&](const meta::SchedulePeriod& period) {
    return schedule.*period.count > 0 && std::ranges::none_of(snapshots, [&](const auto& taken) {
             return period.of(taken.second) == period.of(hour);
           });
  });
}

// Only periods with a snapshot count, so an outage removes nothing.
std::vector<SnapshotId> expired_snapshots(meta::Schedule schedule,
                                          const ScheduledSnapshots& snapshots, bool any_carried) {
  if (!schedule.active()) return {};
  using Taken = std::pair<SnapshotId, std::uint64_t>;
  std::vector<Taken> newest_first(snapshots.begin(), snapshots.end());
  if (any_carried) std::ranges::stable_sort(newest_first, std::greater(), &Taken::second);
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
