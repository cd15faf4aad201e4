#include "fs/volumes/snapshot_scheduler.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "base/text.h"
#include "volume/known_damage.h"

namespace etcfs::fs {
namespace {

using volume::ScheduledSnapshots;

constexpr int kRetriesPerHour = 12;
constexpr Nanos kClockCheckInterval = 60s;  // the clock may be set, or the host suspended
// Longer than the intervals at which other requests and release jobs look for the end of an intent.
constexpr Nanos kPauseBetweenVolumes = 25ms;
constexpr std::size_t kVolumesPerBatch = 64;
constexpr std::ptrdiff_t kReleaseBacklog = 4;
constexpr Nanos kReleasePatience = 2s;

// The live tree of a copy is empty, so its snapshots would replace useful ones with nothing.
bool follows_schedule(const meta::Volume& volume) {
  return volume.schedule.active() && !volume.replaced && volume.replica.copy_of == 0;
}

}  // namespace

std::uint64_t SnapshotScheduler::current_hour() const {
  return static_cast<std::uint64_t>(std::max<std::int64_t>(wall_now().sec / d_.hour.count(), 1));
}

// A node looks again until it finds nothing to do, whatever has become of the round and its owner.
void SnapshotScheduler::run() {
  std::uint64_t finished = 0;  // the last hour in which there was nothing to do
  while (d_.reader.may_wait() && !d_.lifecycle.stopping()) {
    const std::uint64_t hour = current_hour();
    Nanos pause = kClockCheckInterval;
    if (!d_.read_only() && finished != hour) {
      const Result<bool> busy = offer_round();
      if (!busy && d_.reader.may_wait())
        ETCFS_LOG_WARN("the snapshot schedules cannot run", log::field("cause", busy.message()));
      // The random part keeps a node whose rounds fail from always being the first.
      const Nanos retry = Nanos(d_.hour) / kRetriesPerHour;
      if (busy.value_or(true))
        pause = retry - Nanos(rt::Runtime::current().random_below(retry.count() / 2));
      else
        finished = hour;
    }
    const Nanos into_hour = std::chrono::seconds(wall_now().sec % d_.hour.count());
    if (hour == current_hour()) d_.lifecycle.sleep_for(std::min(pause, d_.hour - into_hour));
  }
}

Result<bool> SnapshotScheduler::offer_round() const {
  const std::string key = d_.catalog.keys().job(JobKind::kSchedule, {});
  if (std::ranges::count(d_.board.jobs(), JobKind::kSchedule, &StoredJob::kind) > 0) return true;
  Known known;
  ETCFS_TRY(const std::vector<VolumeId> work, find_work(known));
  for (bool unknown = !work.empty(); std::exchange(unknown, false);)
    ETCFS_CHECK(d_.writer.attempt({.compares = {unchanged(key, {})},
                                   .success = {meta::PutOp{key, meta::encode(d_.board.new_job())}}},
                                  &unknown));
  return !work.empty();
}

Result<std::vector<VolumeId>> SnapshotScheduler::find_work(Known& known) const {
  ETCFS_TRY(auto volumes, d_.catalog.volumes());
  std::erase_if(volumes, [](const auto& item) { return !follows_schedule(item.second); });
  std::vector<VolumeId> work;
  if (volumes.empty()) return work;
  ETCFS_TRY(known, d_.catalog.snapshots());
  std::map<VolumeId, ScheduledSnapshots> taken;
  for (const auto& [id, snapshot] : known)
    volume::add_if_scheduled(taken[snapshot.volume], id, snapshot);
  const auto is_free = [&known](SnapshotId id) { return known.at(id).holds.empty(); };
  for (const auto& [id, record] : volumes) {
    const ScheduledSnapshots& snapshots = taken[record.lineage_of(id)];
    ETCFS_TRY(const auto expired, removable(id, record.schedule, snapshots, known));
    if (volume::is_snapshot_due(record.schedule, snapshots, current_hour()) ||
        std::ranges::any_of(expired, is_free))
      work.push_back(record.lineage_of(id));
  }
  return work;
}

Result<std::vector<SnapshotId>> SnapshotScheduler::removable(VolumeId id, meta::Schedule schedule,
                                                             const ScheduledSnapshots& snapshots,
                                                             const Known& known) const {
  std::vector<SnapshotId> expired = volume::expired_snapshots(schedule, snapshots);
  if (expired.empty()) return expired;
  ETCFS_TRY(const std::int64_t damaged, volume::last_damage_time(d_.catalog, id));
  std::erase_if(expired, [&](SnapshotId snapshot) {
    return !known.contains(snapshot) || (damaged != 0 && known.at(snapshot).created <= damaged);
  });
  return expired;
}

// Each release makes all nodes read all pins, once for those that come together. The removals
// therefore follow the creations, during which they would wait anyway.
Result<std::size_t> SnapshotScheduler::apply_all(std::span<const VolumeId> lineages,
                                                 Known& known) const {
  std::set<VolumeId> failed;
  for (const auto action : {&SnapshotScheduler::take, &SnapshotScheduler::prune})
    for (const VolumeId lineage : lineages) {
      if (d_.read_only()) break;
      Task task;
      std::vector<meta::SnapshotInfo> changes;
      const Result<void> done = (this->*action)(lineage, known, task, changes);
      ETCFS_CHECK(d_.reader.may_wait());
      if (!done && done.error() != Reason::kNotFound && failed.insert(lineage).second)
        ETCFS_LOG_WARN("a snapshot schedule has failed", log::field("volume", lineage.v),
                       log::field("cause", done.message()));
      if (action == &SnapshotScheduler::take) d_.lifecycle.sleep_for(kPauseBetweenVolumes);
    }
  d_.lifecycle.wait_for_work(kReleasePatience, [&] {
    const auto releases = std::ranges::count(d_.board.jobs(), JobKind::kRelease, &StoredJob::kind);
    return releases <= kReleaseBacklog;
  });
  return failed.size();
}

Result<void> SnapshotScheduler::run_round(const StoredJob& job) {
  const std::uint64_t hour = current_hour();
  const Time begun = rt::now();
  Known known;
  ETCFS_TRY(const std::vector<VolumeId> work, find_work(known));
  std::size_t failures = 0;
  for (std::size_t at = 0; at < work.size(); at += kVolumesPerBatch) {
    const auto batch = std::span(work).subspan(at, std::min(kVolumesPerBatch, work.size() - at));
    ETCFS_TRY(const std::size_t failed, apply_all(batch, known));
    failures += failed;
  }
  if (!work.empty())
    ETCFS_LOG_INFO("snapshot schedules applied", log::field("volumes", work.size()),
                   log::field("failed", failures),
                   log::field("milliseconds", (rt::now() - begun) / 1ms));
  if (hour != current_hour() && !d_.read_only()) return {};  // JobRunner calls again
  return d_.board.commit(job, {.success = {meta::DeleteOp{d_.board.key(job)}}});
}

Result<VolumeEditor::Edited> SnapshotScheduler::set(const meta::ControlRequest& request, Task& task,
                                                    meta::ControlReply& reply) const {
  for (const auto& count : {request.hourly, request.daily, request.weekly})
    if (count.value_or(0) > meta::kMaxScheduleCount)
      return invalid("a schedule keeps at most " + std::to_string(meta::kMaxScheduleCount) +
                     " snapshots for each period");
  const auto set_counts = [&request](VolumeId, meta::Volume& record, meta::Txn&) {
    volume::change_schedule(record, request);
    return Result<void>();
  };
  ETCFS_TRY(VolumeEditor::Edited edited, d_.editor.edit(request.volume, task, set_counts));
  Known known;
  const VolumeId lineage = edited.record.lineage_of(edited.id);
  Result<void> applied = take(lineage, known, task, reply.snapshots);
  // Even without the new snapshot, each count keeps as many as it says.
  if (const Result<void> pruned = prune(lineage, known, task, reply.snapshots); applied)
    applied = pruned;
  ETCFS_CHECK(d_.reader.may_wait());
  if (!applied && applied.error() != Reason::kNotFound)
    reply.message = "the schedule is stored, but could not be applied now: " + applied.message();
  else if (edited.record.schedule.active() && !follows_schedule(edited.record))
    reply.message = "the volume is a replica, so its schedule pauses until it is promoted";
  return edited;
}

Result<SnapshotScheduler::State> SnapshotScheduler::read_state(VolumeId lineage,
                                                               Known& known) const {
  State state;
  ETCFS_TRY(state.id, d_.catalog.current_number(lineage));
  ETCFS_TRY(state.volume, d_.catalog.volume(state.id));
  ETCFS_TRY(const bool removed, d_.catalog.is_being_reclaimed(state.id));
  if (removed) {
    ETCFS_TRY(const VolumeId successor, d_.catalog.current_number(lineage));
    return successor == state.id ? Result<State>(Reason::kNotFound) : read_state(lineage, known);
  }
  if (!follows_schedule(state.volume.record)) {
    state.volume.record.schedule = {};
    return state;
  }
  ETCFS_TRY(const std::vector<SnapshotId> ids, d_.catalog.live_snapshots(lineage));
  for (const SnapshotId id : ids) {
    if (!known.contains(id)) {
      auto stored = d_.catalog.snapshot(id);
      if (!stored && stored.error() == Reason::kNotFound) continue;
      ETCFS_CHECK(stored);
      known[id] = std::move(stored->record);
    }
    volume::add_if_scheduled(state.snapshots, id, known.at(id));
  }
  return state;
}

// The name keeps a round and a request from both taking the snapshot of an hour.
Result<void> SnapshotScheduler::take(VolumeId lineage, Known& known, Task& task,
                                     std::vector<meta::SnapshotInfo>& changes) const {
  const std::uint64_t hour = current_hour();
  VolumeId tried;  // a rollback meanwhile is a reason to try again
  for (Result<void> refusal;;) {
    ETCFS_TRY(const State state, read_state(lineage, known));
    if (!volume::is_snapshot_due(state.volume.record.schedule, state.snapshots, hour)) return {};
    if (std::exchange(tried, state.id) == state.id) {
      metrics::add(metrics::Counter::kScheduleFailures);
      return refusal;
    }
    ScheduledSnapshots with_new = state.snapshots;
    with_new[SnapshotId{}] = {hour};
    ETCFS_TRY(const auto expired,
              removable(state.id, state.volume.record.schedule, with_new, known));
    const bool replaces_one = std::ranges::any_of(
        expired, [&known](SnapshotId id) { return known.at(id).holds.empty(); });
    const meta::ControlRequest request{
        .name = volume::scheduled_name(hour), .volume = state.id, .use_reserve = replaces_one};
    const auto created =
        d_.limits.full() ? Reason::kMetadataFull : d_.creator.create(request, task, hour);
    if (created) {
      metrics::add(metrics::Counter::kScheduledSnapshots);
      known[created->info.id] = created->info.record;
      changes.push_back(created->info);
      return {};
    }
    refusal = created.failure();
  }
}

// The compare keeps an old schedule from removing what a new one would keep.
Result<void> SnapshotScheduler::prune(VolumeId lineage, Known& known, Task& task,
                                      std::vector<meta::SnapshotInfo>& changes) const {
  for (bool again = true; std::exchange(again, false);) {
    ETCFS_TRY(const State state, read_state(lineage, known));
    const meta::Compare same_schedule =
        unchanged(d_.catalog.keys().volume(state.id), state.volume.modified);
    ETCFS_TRY(const auto expired,
              removable(state.id, state.volume.record.schedule, state.snapshots, known));
    for (std::size_t n = 0; n < expired.size() && !again; ++n) {
      ETCFS_CHECK(task.report("removing snapshots", n, expired.size()));
      const Result<void> removed = d_.snapshots.remove_if(expired[n], same_schedule);
      if (removed) {
        changes.push_back({.id = expired[n], .record = known.at(expired[n])});
        changes.back().record.removed = true;
      } else if (removed.error() == Reason::kConflict) {
        again = true;
      } else if (removed.error() != Reason::kHeld && removed.error() != Reason::kNotFound) {
        return removed;
      }
    }
  }
  return {};
}

}  // namespace etcfs::fs
