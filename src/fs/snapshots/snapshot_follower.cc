#include "fs/snapshots/snapshot_follower.h"

namespace etcfs::fs {
namespace {

using InPlace = block::Space::InPlace;

constexpr Nanos kRetryPause = 50ms, kLastWritebackPause = 2s;

}  // namespace

// The coordinator does not wait for a node that joins late, nor for a restarted one that had
// acknowledged.
void SnapshotFollower::start() {
  if (const StoredJob* intent = d_.board.intent()) {
    unfinished_ = intent->record.snapshot;
    d_.space.restrict_in_place(intent->record.volumes(), InPlace::kFrozen);
    begin_cut(intent->created);
  }
  d_.lifecycle.spawn([this] { run(); });
}

void SnapshotFollower::run() {
  const auto has_work = [this] {
    return d_.board.revision() != seen_ || freeze_ended_ ||
           (awaited_access_ && d_.access.applied() >= *awaited_access_);
  };
  while (d_.reader.may_wait() && follow()) {
    if (std::exchange(postponed_, false))
      d_.lifecycle.wait_for_work(kRetryPause, has_work);
    else
      d_.lifecycle.wait_for_work(has_work);
  }
}

Result<void> SnapshotFollower::follow() {
  const std::vector<StoredJob> jobs = d_.board.jobs();
  const Revision previous = std::exchange(seen_, d_.board.revision());
  freeze_ended_ = false;
  awaited_access_.reset();

  Revision intent, newest;  // `newest`: of the changes that need an acknowledgement
  const StoredJob* creation = nullptr;
  bool ready = true, cutting = false;
  for (const StoredJob& job : jobs) {
    const bool awaits_freeze = job.kind == JobKind::kCreate && !job.record.reading;
    if (job.record.owners != meta::OwnerCounting::kUnchanged) {
      d_.quota.count_owners(job.number, job.record.owners, job.modified);
      newest = std::max(newest, job.modified);
    }
    if (job.kind == JobKind::kCreate) {
      creation = &job;
      intent = job.created;
    }
    if (awaits_freeze && cut_for_ == intent) cutting = true;
    if (awaits_freeze && frozen_for_ != intent) ready = false;
    if (awaits_freeze || job.kind == JobKind::kRelease || job.kind == JobKind::kSettle)
      newest = std::max(newest, job.modified);
    if (AccessFollower::is_awaited(job)) {
      newest = std::max(newest, job.modified);
      if (d_.access.applied() < job.modified) awaited_access_ = seen_;
    }
    if (job.kind == JobKind::kRelease && !job.record.pending && job.modified > previous)
      d_.views.close(job.number);
  }

  if (!cutting) d_.forced_sync.end();
  if (std::exchange(intent_, intent) != intent && creation) {
    const std::vector<VolumeId> volumes = creation->record.volumes();
    d_.space.restrict_in_place(volumes, InPlace::kEnding);
    d_.lifecycle.spawn([this, intent, volumes] { freeze(intent, volumes); });
  }
  ETCFS_CHECK(follow_pins(jobs, creation));
  if (creation && ready) d_.space.withhold_frees(creation->record.reading);
  if (!ready || awaited_access_ || newest <= d_.board.acknowledged()) return {};
  postponed_ = d_.repairer.delays_release();
  if (postponed_) return {};
  const auto drops_borrowed = [this](const StoredJob& job) {
    return job.kind == JobKind::kRelease && job.record.partial &&
           job.modified > d_.board.acknowledged();
  };
  if (std::ranges::any_of(jobs, drops_borrowed)) {
    // A file that adopts blocks now would lose the writes that this node has yet to repeat.
    postponed_ = d_.space.restoring() && !d_.space.resuming();
    if (postponed_) return {};
    // A read may still use borrowed blocks that its file has lost meanwhile.
    ETCFS_CHECK(d_.space.await_earlier_io());
  }
  return d_.board.acknowledge(seen_, d_.access.refusals());
}

// The pins of a snapshot are loaded before its creation stops protecting the blocks.
Result<void> SnapshotFollower::follow_pins(std::span<const StoredJob> jobs,
                                           const StoredJob* intent) {
  std::optional<SnapshotId> current;
  if (intent) current = intent->record.snapshot;
  const std::optional<SnapshotId> previous = std::exchange(unfinished_, current);
  const bool ended = previous && previous != current;
  bool loaded = false, any_released = false;
  block::PinChange released{.arenas = std::set<ArenaNo>()};
  for (const StoredJob& job : jobs) {
    if (job.kind != JobKind::kSettle || job.modified <= reloaded_) continue;
    if (job.record.since != Revision{}) {
      ETCFS_CHECK(d_.space.reload_pins({job.record.arenas, job.number}));
      loaded = loaded || job.number == previous;
      continue;
    }
    any_released = true;
    if (job.record.arenas && released.arenas)
      released.arenas->insert(job.record.arenas->begin(), job.record.arenas->end());
    else
      released.arenas.reset();
  }
  if (any_released) ETCFS_CHECK(d_.space.reload_pins(released));
  reloaded_ = seen_;
  if (!ended) return {};
  // The creation was aborted, or it has settled without this node, which is then fenced.
  if (!loaded) ETCFS_CHECK(d_.space.reload_pins({.created = previous}));
  ETCFS_CHECK(d_.space.stop_withholding());
  d_.space.allow_in_place(intent ? intent->record.volumes() : std::vector<VolumeId>());
  return {};
}

void SnapshotFollower::begin_cut(Revision intent) {
  const StoredJob* job = d_.board.intent();
  if (!job || job->created != intent || job->record.reading) return;
  cut_for_ = intent;
  d_.forced_sync.begin(job->record.volumes());
}

void SnapshotFollower::freeze(Revision intent, const std::vector<VolumeId>& volumes) {
  const auto wanted = [&] { return intent_ == intent && d_.reader.may_wait(); };
  while (d_.space.restoring() && wanted()) rt::sleep_for(kRetryPause);
  // The backlog goes first, so that synchronous writes do not queue behind it.
  if (wanted()) (void)d_.io.sync_all();
  begin_cut(intent);
  // Data that stays dirty would be missing from the snapshot. The coordinator limits this wait.
  for (Nanos pause = kRetryPause; wanted() && !d_.syncer.sync();
       pause = std::min(2 * pause, kLastWritebackPause))
    rt::sleep_for(pause);
  if (!wanted()) return;
  d_.space.restrict_in_place(volumes, InPlace::kFrozen);
  d_.io.wait_for_writeback();
  while (wanted() && !d_.device.flush()) rt::sleep_for(kRetryPause);
  if (!wanted()) return;
  frozen_for_ = intent;
  freeze_ended_ = true;
  d_.lifecycle.wake_workers();
}

}  // namespace etcfs::fs
