#include "fs/volumes/volume_remover.h"

#include "base/log.h"
#include "base/text.h"
#include "fs/jobs/job_waits.h"
#include "meta/schema/features.h"
#include "volume/owner_usage.h"

namespace etcfs::fs {
namespace {

// Other operations wait for at most this many deletions in the commit stream.
constexpr std::uint64_t kStepsPerCommit = 256, kStepsPerYield = 32;
constexpr std::size_t kMaxDepth = 1'000'000;  // only a cycle of damaged entries is deeper
constexpr Nanos kIntentPollInterval = 20ms;

Result<FamilyState*> lock_whole(Attempt& a, Ino directory) {
  FamilyState* dir = a.names(directory.family(), LockMode::kExclusive);
  if (!dir) a.hint(directory.family(), {LockMode::kExclusive, LockMode::kExclusive});
  if (!dir || !a.any_entry(*dir)) return Reason::kRetry;
  return dir;
}

}  // namespace

// The snapshot of a state that a rollback has replaced since may still succeed.
Result<bool> VolumeRemover::is_of_lineage(const meta::Job& intent, VolumeId id,
                                          VolumeId lineage) const {
  if (!intent.volume) return true;
  for (const VolumeId of : intent.volumes()) {
    if (of == id) return true;
    if (of == VolumeId{} || lineage == id) continue;
    const auto volume = d_.catalog.volume(of);
    if (!volume && volume.error() != Reason::kNotFound) return volume.error();
    if (!volume || volume->record.lineage_of(of) == lineage) return true;
  }
  return false;
}

Result<VolumeRemover::Snapshots> VolumeRemover::settled_snapshots(VolumeId id, VolumeId lineage,
                                                                  Task& task) const {
  for (;; rt::sleep_for(kIntentPollInterval)) {
    ETCFS_TRY(const meta::RangeReply stored, d_.catalog.read({.key = keys_.intent()}));
    if (!stored.kvs.empty()) {
      ETCFS_TRY(const meta::Job intent, meta::decode_job(stored.kvs[0].value));
      ETCFS_TRY(const bool own, is_of_lineage(intent, id, lineage));
      if (own) {
        ETCFS_CHECK(task.wait_for(snapshot_in_progress(intent)));
        continue;
      }
    }
    auto ids = d_.catalog.live_snapshots(lineage, {}, stored.revision);
    if (ids) return Snapshots{stored.revision, std::move(*ids)};
    if (ids.error() != Reason::kCompacted) return ids.error();
  }
}

// Without the feature, nothing renames or holds a volume, and older nodes do not know the lock.
Result<VolumeEditor::Lock> VolumeRemover::lock(const meta::ControlRequest& request,
                                               Task& task) const {
  const VolumeId volume = request.volume;
  const Result<void> known = d_.limits.require_feature(meta::kFeatureVolumeChanges);
  if (known)
    return d_.editor.lock(volume, task, {}, VolumeEditor::Nodes::kUnchanged, request.if_unused);
  if (known.error() != Reason::kNotSupported) return known.error();
  ETCFS_TRY(auto stored, d_.catalog.volume(volume));
  return VolumeEditor::Lock{{volume, std::move(stored.record)}};
}

// While the volume is locked, only a new snapshot can have a hold that `free` has missed.
Result<void> VolumeRemover::check_holds(const std::vector<SnapshotId>& ids,
                                        std::set<SnapshotId>& free, Task& task) const {
  for (const SnapshotId id : ids) {
    if (!free.insert(id).second) continue;
    ETCFS_CHECK(task.report("checking snapshots", free.size(), ids.size()));
    const auto stored = d_.catalog.snapshot(id);
    if (!stored && stored.error() != Reason::kNotFound) return stored.error();
    if (stored) ETCFS_CHECK(meta::check_not_held(stored->record));
  }
  return task.report("removing");
}

// A step has no compare. But a snapshot that begins after the check needs this node's
// acknowledgement. If the step precedes that in the commit stream, the snapshot finds the job.
Result<void> VolumeRemover::remove_entry(const meta::ControlRequest& request,
                                         const VolumeEditor::Lock& volume, Task& task) const {
  const VolumeId id = volume.id, lineage = volume.record.lineage_of(id);
  ETCFS_CHECK(meta::check_not_held(volume.record));
  Revision checked;
  std::set<SnapshotId> free;
  const auto check = [&]() -> Result<void> {
    if (request.remove_snapshots) {
      ETCFS_TRY(const Snapshots settled, settled_snapshots(id, lineage, task));
      checked = settled.at;
      return check_holds(settled.ids, free, task);
    }
    ETCFS_TRY(auto ids, d_.catalog.live_snapshots(lineage));
    if (ids.empty()) {
      ETCFS_TRY(Snapshots settled, settled_snapshots(id, lineage, task));
      checked = settled.at;
      ids = std::move(settled.ids);
    }
    return ids.empty() ? task.report("removing")
                       : Err(Reason::kNotEmpty, "the volume has snapshots");
  };
  const auto put_job = [&](Attempt& a, Transaction& txn) -> Result<void> {
    const bool needs_check = request.remove_snapshots || !request.keep_snapshots;
    if (needs_check && (checked == Revision{} || d_.board.acknowledged() > checked)) {
      a.need_task(check);
      return Reason::kRetry;
    }
    meta::Job job = d_.board.new_job();
    job.with_snapshots = request.remove_snapshots;
    txn.step().put(keys_.job(JobKind::kReclaim, id), meta::encode(job));
    if (volume.claim) d_.editor.release(volume, txn.step());
    return {};
  };
  return d_.entries.remove(id, volume.record, put_job);
}

// The job is committed, so no further snapshot of the volume can succeed.
Result<std::vector<meta::SnapshotInfo>> VolumeRemover::remove_snapshots(VolumeId id,
                                                                        VolumeId lineage,
                                                                        Task& task) const {
  ETCFS_TRY(const Snapshots settled, settled_snapshots(id, lineage, task));
  std::vector<meta::SnapshotInfo> removed;
  for (const SnapshotId snapshot : settled.ids) {
    ETCFS_CHECK(task.report("removing snapshots", removed.size(), settled.ids.size()));
    const auto stored = d_.catalog.snapshot(snapshot);
    const Result<void> done = stored ? d_.snapshots.remove(snapshot) : stored.error();
    if (done) removed.push_back({.id = snapshot, .record = stored->record});
    // Only damage leaves a hold here. Its snapshot stays, and must not keep the volume's files.
    if (!done && done.error() != Reason::kNotFound && done.error() != Reason::kHeld)
      return done.error();
  }
  return removed;
}

Result<void> VolumeRemover::remove(const meta::ControlRequest& request, Task& task,
                                   meta::ControlReply& reply) const {
  ETCFS_TRY(const VolumeEditor::Lock volume, lock(request, task));
  const VolumeId id = volume.id;
  const JobBoard::Claim claim(d_.board, JobKind::kReclaim, id);
  if (const Result<void> removed = remove_entry(request, volume, task); !removed) {
    if (volume.claim) (void)d_.editor.unlock(volume, task);
    return removed;
  }
  ETCFS_LOG_INFO("volume removed", log::field("name", in_quotes(volume.record.name)),
                 log::field("volume", id.v));
  reply.volumes.push_back({.id = id, .record = volume.record});
  if (request.remove_snapshots) {
    ETCFS_TRY(reply.snapshots, remove_snapshots(id, volume.record.lineage_of(id), task));
  }
  // Each node that may add to the volume learns of the removal before it answers.
  ETCFS_CHECK(task.wait_for("the nodes that have written to the volume"));
  const Result<void> recalled = d_.escrow.recall(id);
  // The volume may be gone, or its quota records damaged. The nodes also watch the job.
  return recalled ? recalled : d_.reader.may_wait();
}

// Inode flags and sticky bits do not protect the files of a removed volume.
Result<void> VolumeRemover::delete_next(Attempt& a, std::vector<Ino>& path) const {
  ETCFS_TRY(FamilyState* const dir, lock_whole(a, path.back()));
  Transaction txn(d_.store);
  if (!dir->dir() || dir->names.entries().empty()) {
    if (dir->dir() && path.size() == 1) {
      d_.deleter.delete_directory(*dir, txn);
      txn.commit();
    }
    path.pop_back();
    return {};
  }
  const auto [name, entry] = *dir->names.entries().begin();
  FamilyState* child = nullptr;
  if (entry.type == static_cast<std::uint8_t>(FileType::kDirectory)) {
    ETCFS_TRY(child, lock_whole(a, entry.ino));
  }
  ETCFS_TRY(const InodeRef inode, a.named_or_substitute(entry, path.back(), LockMode::kExclusive));
  // A damaged entry loses only its name, and fsck deals with the rest.
  const bool usable = !inode->gone() && inode->rec().volume == dir->dir()->rec().volume;
  if (usable && child && !child->names.entries().empty()) {
    path.push_back(entry.ino);
    if (path.size() > kMaxDepth) return Reason::kCorrupt;
    return {};
  }
  txn.erase_entry(*dir, name);
  if (usable && child) d_.deleter.delete_directory(*child, txn);
  if (usable && !child) d_.reaper.drop_link(inode, wall_now(), txn);
  if (child) txn.edit(*dir->dir()).nlink--;
  txn.commit();
  return {};
}

Result<void> VolumeRemover::delete_tree(VolumeId id) const {
  std::vector<Ino> path{Ino(id, 0)};
  for (std::uint64_t steps = 1; !path.empty(); ++steps) {
    ETCFS_CHECK(d_.runner.run(Access::kDelete, [&](Attempt& a) { return delete_next(a, path); }));
    if (steps % kStepsPerYield == 0) rt::yield_to_all();
    if (steps % kStepsPerCommit == 0) ETCFS_CHECK(d_.stream.sync());
  }
  return d_.stream.sync();
}

Result<void> VolumeRemover::reclaim(const StoredJob& job) const {
  const VolumeId id = job.number;
  if (Task task; job.record.with_snapshots) {
    ETCFS_TRY(const VolumeId lineage, d_.catalog.lineage(id));
    ETCFS_CHECK(remove_snapshots(id, lineage, task));
  }
  ETCFS_TRY(const auto root, d_.catalog.get(d_.catalog.tree_keys().inode(Ino(id, 0))));
  // A node that still shows the replaced state would show a part of it.
  if (root && job.record.replaced) ETCFS_CHECK(d_.board.await_acks(job.modified));
  if (root) ETCFS_CHECK(delete_tree(id));
  ETCFS_TRY(const meta::Amount usage, d_.catalog.usage(id));
  if (usage.inodes > 0) return Reason::kWouldBlock;
  ETCFS_TRY(const auto volume, d_.catalog.volume(id));
  ETCFS_CHECK(d_.origins.request_for_source(volume.record.lineage_of(id)));
  meta::Txn txn{.success = {meta::DeleteOp{d_.board.key(job)}, meta::DeleteOp{keys_.volume(id)},
                            meta::DeleteOp{keys_.recall(id)}, erase_prefix(keys_.quota_records(id)),
                            erase_prefix(keys_.family_blocks(id))}};
  if (volume.record.lineage != VolumeId{} && !volume.record.replaced)
    txn.success.emplace_back(meta::DeleteOp{keys_.lineage(volume.record.lineage)});
  volume::erase_owner_records(meta::QuotaKeys(d_.catalog.tree_keys()), id, txn);
  ETCFS_CHECK(d_.snapshots.drop_clone(volume.record.origin, id, txn));
  return d_.board.commit(job, std::move(txn));
}

}  // namespace etcfs::fs
