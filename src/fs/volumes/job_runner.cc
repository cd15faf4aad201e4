#include "fs/volumes/job_runner.h"

#include "base/log.h"
#include "block/space/snapshot_abort.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kOwnerCheckInterval = 200ms;
constexpr Nanos kIntentLifetime = 600s;
constexpr Nanos kFirstPause = 10ms, kLastPause = 2s;
constexpr Nanos kQuietTime = 60s;  // between warnings about one job

}  // namespace

JobRunner::JobId JobRunner::id_of(const StoredJob& job) {
  return {job.kind, job.kind == JobKind::kCreate ? job.record.snapshot : job.number};
}

bool JobRunner::is_due(const StoredJob& job) {
  const auto [kind, number] = id_of(job);
  if (kind == JobKind::kCreate) {
    if (std::exchange(intent_, job.created) != job.created) intent_seen_at_ = rt::now();
    if (rt::now() > intent_seen_at_ + kIntentLifetime) return true;
  }
  // The coordinator of an aborted snapshot may still be adding to its manifest.
  if (d_.board.is_own(job.record))
    return !d_.board.is_claimed(kind, number) && !d_.board.is_claimed(JobKind::kCreate, number);
  if (d_.membership.is_current(job.record.owner, job.record.owner_epoch)) return false;
  return kind == JobKind::kCreate || !d_.read_only();
}

void JobRunner::run() {
  while (d_.reader.may_wait()) {
    const std::uint64_t version = d_.board.version();
    for (const StoredJob& job : d_.board.jobs()) {
      if (job.kind == JobKind::kReclaim) d_.quota.mark_removed(job.number);
      if (!d_.space.restoring() && is_due(job) && running_.insert(id_of(job)).second)
        d_.lifecycle.spawn([this, id = id_of(job)] { work(id); });
    }
    const auto changed = [&] { return d_.board.version() != version; };
    if (d_.board.jobs().empty())
      d_.lifecycle.wait_for_work(changed);
    else
      d_.lifecycle.wait_for_work(kOwnerCheckInterval, changed);
  }
}

void JobRunner::work(JobId id) {
  const auto [kind, number] = id;
  Time warn_at = rt::now() + kQuietTime;
  for (Nanos pause = kFirstPause; d_.reader.may_wait(); pause = std::min(kLastPause, 2 * pause)) {
    // A step of this epoch may be about to delete the job.
    if (!d_.stream.sync()) break;
    const auto job = d_.board.read(kind, kind == JobKind::kCreate ? Family{} : number);
    if (!job || !*job || id_of(**job) != id || !is_due(**job)) break;
    const Result<void> done = attempt(**job);
    if (done) continue;
    if (rt::now() >= warn_at && done.error() != Reason::kWouldBlock) {
      ETCFS_LOG_WARN("a background job makes no progress", log::field("key", d_.board.key(**job)),
                     log::field("reason", reason_name(done.error())));
      warn_at = rt::now() + kQuietTime;
    }
    if (!d_.lifecycle.sleep_for(pause)) break;
  }
  running_.erase(id);
}

Result<void> JobRunner::abort(const StoredJob& intent) const {
  const meta::Job& job = intent.record;
  const bool abandoned =
      d_.board.is_own(job) && !d_.board.is_claimed(JobKind::kCreate, job.snapshot);
  const char* const cause = abandoned ? "its request has failed or was interrupted"
                            : d_.membership.is_current(job.owner, job.owner_epoch)
                                ? "it has taken more than ten minutes"
                                : "its coordinator has failed";
  ETCFS_CHECK(d_.board.commit(
      intent, block::abort_intent(meta::VolumeKeys(d_.keys), intent.record, intent.modified)));
  ETCFS_LOG_WARN("the creation of a snapshot is aborted", log::field("cause", cause));
  return {};
}

Result<void> JobRunner::attempt(const StoredJob& job) {
  if (job.kind == JobKind::kCreate) return abort(job);
  // A new revision of a load job also voids this epoch's own transactions in flight.
  meta::Job own = job.record;
  own.owner = d_.board.new_job().owner;
  own.owner_epoch = d_.board.new_job().owner_epoch;
  if (!d_.board.is_own(job.record) || (job.kind == JobKind::kLoad && job.modified == job.created))
    return d_.board.commit(job, {.success = {meta::PutOp{d_.board.key(job), meta::encode(own)}}});
  if (job.record.pending) {  // while its intent exists, the snapshot may yet succeed
    own.pending = false;
    return d_.board.commit(job, {.compares = {unchanged(meta::VolumeKeys(d_.keys).intent(), {})},
                                 .success = {meta::PutOp{d_.board.key(job), meta::encode(own)}}});
  }
  switch (job.kind) {
    case JobKind::kOwners:
      return d_.owners.work(job);
    case JobKind::kTemporary:
      return d_.snapshots.expire(job);
    case JobKind::kRelease:
      return d_.origins.release(job);
    case JobKind::kSettle:
      return d_.snapshots.settle(job);
    case JobKind::kSchedule:
      return d_.scheduler.run_round(job);
    case JobKind::kChange: {
      Task task;
      return d_.editor.finish(job, task);
    }
    case JobKind::kLoad:
      return d_.loader.purge(job);
    default:
      return d_.remover.reclaim(job);
  }
}

}  // namespace etcfs::fs
