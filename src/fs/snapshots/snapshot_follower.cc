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
    d_.space.set_in_place(InPlace::kFrozen);
    begin_cut(intent->created);
  }
  d_.lifecycle.spawn([this] { run(); });
}

void SnapshotFollower::run() {
  while (d_.reader.may_wait() && follow())
    d_.lifecycle.wait_for_work([this] {
      return d_.board.revision() != seen_ || freeze_ended_ ||
             (awaited_access_ && d_.access.applied() >= *awaited_access_);
    });
}

Result<void> SnapshotFollower::follow() {
  const std::vector<StoredJob> jobs = d_.board.jobs();
  const Revision previous = std::exchange(seen_, d_.board.revision());
  freeze_ended_ = false;
  awaited_access_.reset();

  Revision intent, newest;  // `newest`: of the changes that need an acknowledgement
  bool reload = false, released = false, ready = true, cutting = false;
  for (const StoredJob& job : jobs) {
    const bool awaits_freeze = job.kind == JobKind::kCreate && !job.record.reading;
    if (job.record.owners != meta::OwnerCounting::kUnchanged) {
      d_.quota.count_owners(job.number, job.record.owners == meta::OwnerCounting::kStart,
                            job.modified);
      newest = std::max(newest, job.modified);
    }
    if (job.kind == JobKind::kCreate) intent = job.created;
    if (awaits_freeze && cut_for_ == intent) cutting = true;
    if (awaits_freeze && frozen_for_ != intent) ready = false;
    if (awaits_freeze || job.kind == JobKind::kRelease || job.kind == JobKind::kSettle)
      newest = std::max(newest, job.modified);
    if (AccessFollower::is_awaited(job)) {
      newest = std::max(newest, job.modified);
      if (d_.access.applied() < job.modified) awaited_access_ = seen_;
    }
    if (job.kind == JobKind::kRelease && job.modified > previous) d_.views.close(job.number);
    if (job.kind == JobKind::kSettle || (job.kind == JobKind::kCreate && job.record.reading))
      reload = reload || job.modified > reloaded_;
    if (job.kind == JobKind::kSettle && job.record.since == Revision{})
      released = released || job.modified > reloaded_;
  }

  if (!cutting) d_.forced_sync.end();
  if (std::exchange(intent_, intent) != intent && intent != Revision{}) {
    if (d_.space.in_place() == InPlace::kAllowed) d_.space.set_in_place(InPlace::kEnding);
    d_.lifecycle.spawn([this, intent] { freeze(intent); });
  }
  const bool thaw = intent == Revision{} && d_.space.in_place() != InPlace::kAllowed;
  if (reload || thaw) {
    ETCFS_CHECK(d_.space.reload_pins(!released));
    reloaded_ = seen_;
  }
  if (thaw) d_.space.set_in_place(InPlace::kAllowed);
  if (!ready || awaited_access_ || newest <= d_.board.acknowledged()) return {};
  return d_.board.acknowledge(seen_);
}

void SnapshotFollower::begin_cut(Revision intent) {
  const StoredJob* job = d_.board.intent();
  if (!job || job->created != intent || job->record.reading) return;
  cut_for_ = intent;
  d_.forced_sync.begin(job->record.volume.value_or(VolumeId{}));
}

void SnapshotFollower::freeze(Revision intent) {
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
  d_.space.set_in_place(InPlace::kFrozen);
  d_.io.wait_for_writeback();
  while (wanted() && !d_.device.flush()) rt::sleep_for(kRetryPause);
  if (!wanted()) return;
  d_.space.withhold_frees();
  frozen_for_ = intent;
  freeze_ended_ = true;
  d_.lifecycle.wake_workers();
}

}  // namespace etcfs::fs
