#include "fs/volumes/volume_editor.h"

#include "base/text.h"
#include "fs/jobs/job_waits.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kLockedRecordPause = 20ms;

void set_access(meta::Job& job, const VolumeEditor::Edited& volume, VolumeEditor::Nodes nodes) {
  if (nodes != VolumeEditor::Nodes::kUnchanged) job.volume = volume.id;
  job.read_only = volume.record.read_only || nodes == VolumeEditor::Nodes::kRefuseChanges;
}

}  // namespace

Result<VolumeEditor::Edited> VolumeEditor::await_unlocked(VolumeId& lineage, Task& task) const {
  for (;;) {
    ETCFS_TRY(const VolumeId id, d_.catalog.current_number(lineage));
    auto stored = d_.catalog.volume(id);
    if (stored) lineage = stored->record.lineage_of(id);
    ETCFS_TRY(const bool removed, d_.catalog.is_being_reclaimed(id));
    if (removed || !stored) {
      ETCFS_TRY(const VolumeId successor, d_.catalog.current_number(lineage));
      if (successor != id) continue;
      return stored ? Reason::kNotFound : stored.error();
    }
    ETCFS_TRY(const auto locked, d_.catalog.get(keys_.job(JobKind::kChange, id)));
    if (!locked) return Edited{id, std::move(stored->record), stored->modified};
    ETCFS_CHECK(task.wait_for("another command on the volume"));
    rt::sleep_for(kLockedRecordPause);
  }
}

Result<VolumeEditor::Edited> VolumeEditor::read(VolumeId& lineage, Task& task,
                                                meta::Txn& txn) const {
  ETCFS_TRY(Edited found, await_unlocked(lineage, task));
  txn.compares = {unchanged(keys_.volume(found.id), found.at),
                  unchanged(keys_.job(JobKind::kChange, found.id), {}),
                  unchanged(keys_.job(JobKind::kReclaim, found.id), {})};
  return found;
}

Result<VolumeEditor::Edited> VolumeEditor::edit(VolumeId volume, Task& task,
                                                const Edit& edit) const {
  for (;;) {
    meta::Txn txn;
    ETCFS_TRY(Edited edited, read(volume, task, txn));
    ETCFS_CHECK(edit(edited.id, edited.record, txn));
    txn.success.emplace_back(meta::PutOp{keys_.volume(edited.id), meta::encode(edited.record)});
    ETCFS_TRY(const auto at, d_.writer.attempt(std::move(txn)));
    if (!at) continue;
    edited.at = *at;
    return edited;
  }
}

Result<void> VolumeEditor::await_idle(VolumeId volume, Task& task) const {
  ETCFS_TRY(const Edited unlocked, await_unlocked(volume, task));
  return await_snapshot(unlocked.id, task);
}

Result<void> VolumeEditor::await_snapshot(VolumeId id, Task& task) const {
  for (;; rt::sleep_for(kLockedRecordPause)) {
    ETCFS_TRY(const auto intent, d_.board.read(JobKind::kCreate, {}));
    if (!intent || intent->record.volume != id) return {};
    ETCFS_CHECK(task.wait_for(snapshot_in_progress(intent->record)));
  }
}

// After a lost reply the claim ends, so JobRunner removes the job before the next attempt.
Result<VolumeEditor::Lock> VolumeEditor::put_lock(VolumeId volume, Task& task, const Edit& edit,
                                                  Nodes nodes, bool guards_opens) const {
  for (;;) {
    meta::Txn txn;
    ETCFS_TRY(Edited edited, read(volume, task, txn));
    const VolumeId id = edited.id;
    const std::string before = meta::encode(edited.record);
    if (edit) ETCFS_CHECK(edit(id, edited.record, txn));
    if (std::string after = meta::encode(edited.record); after != before)
      txn.success.emplace_back(meta::PutOp{keys_.volume(id), std::move(after)});
    meta::Job job = d_.board.new_job();
    job.guards_opens = guards_opens;
    set_access(job, edited, nodes);
    txn.success.emplace_back(meta::PutOp{keys_.job(JobKind::kChange, id), meta::encode(job)});
    auto claim = std::make_unique<JobBoard::Claim>(d_.board, JobKind::kChange, id);
    ETCFS_TRY(const auto at, d_.writer.attempt(std::move(txn)));
    if (!at) continue;
    edited.at = *at;
    return Lock{std::move(edited), std::move(claim), *at};
  }
}

// The nodes' access changes only after the check, so that a refusal has not disturbed any writer.
Result<void> VolumeEditor::require_unused(Lock& lock, Nodes nodes, Task& task) const {
  ETCFS_CHECK(await_nodes(lock.at, task));
  ETCFS_TRY(const auto user, d_.board.find_refusing(lock.at));
  if (user)
    return Err(Reason::kBusy, "node " + in_quotes(*user) + " has a file of the volume open");
  while (nodes != Nodes::kUnchanged) {
    ETCFS_TRY(auto job, d_.board.read(JobKind::kChange, lock.id));
    if (!job || job->created != lock.at) return Reason::kFenced;  // another node has taken it over
    lock.announced = job->modified;
    if (job->record.volume) break;
    set_access(job->record, lock, nodes);
    const Result<void> stored = d_.board.commit(
        *job, {.success = {meta::PutOp{d_.board.key(*job), meta::encode(job->record)}}});
    if (!stored && stored.error() != Reason::kConflict) return stored;
  }
  return {};
}

Result<VolumeEditor::Lock> VolumeEditor::lock(VolumeId volume, Task& task, const Edit& edit,
                                              Nodes nodes, bool if_unused) const {
  if (!if_unused) return put_lock(volume, task, edit, nodes, /*guards_opens=*/false);
  ETCFS_TRY(Lock lock, put_lock(volume, task, edit, Nodes::kUnchanged, /*guards_opens=*/true));
  const Result<void> unused = require_unused(lock, nodes, task);
  if (unused) return lock;
  (void)unlock(lock, task);
  return unused.failure();
}

Result<void> VolumeEditor::await_nodes(Revision revision, Task& task) const {
  return d_.board.await_acks(revision, [&task](const NodeName& node) {
    return task.wait_for("a reply from node " + in_quotes(node));
  });
}

Result<void> VolumeEditor::unlock(const Lock& lock, Task& task) const {
  ETCFS_CHECK(d_.stream.sync());  // a step may have released it
  for (;;) {
    ETCFS_TRY(const auto job, d_.board.read(JobKind::kChange, lock.id));
    if (!job || job->created != lock.at) return {};
    const Result<void> done = finish(*job, task);
    if (done || done.error() != Reason::kConflict) return done;
  }
}

// A node may miss a job that ends without its acknowledgement.
Result<void> VolumeEditor::finish(const StoredJob& job, Task& task) const {
  if (job.record.volume) {
    const auto volume = d_.catalog.volume(job.number);
    if (!volume && volume.error() != Reason::kNotFound) return volume.error();
    if (volume && volume->record.read_only != job.record.read_only) {
      meta::Job corrected = job.record;
      corrected.read_only = volume->record.read_only;
      ETCFS_CHECK(d_.board.commit(
          job, {.success = {meta::PutOp{d_.board.key(job), meta::encode(corrected)}}}));
      return Reason::kConflict;
    }
    ETCFS_CHECK(await_nodes(job.modified, task));
  }
  return d_.board.commit(job, {.success = {meta::DeleteOp{d_.board.key(job)}}});
}

}  // namespace etcfs::fs
