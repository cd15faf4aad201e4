#include "fs/volumes/volume_remover.h"

#include "base/log.h"
#include "base/text.h"

namespace etcfs::fs {
namespace {

// Other operations wait for at most this many deletions in the commit stream.
constexpr std::uint64_t kStepsPerCommit = 256, kStepsPerYield = 32;
constexpr std::size_t kMaxDepth = 1'000'000;  // only a cycle of damaged entries is deeper

Result<FamilyState*> lock_whole(Attempt& a, Ino directory) {
  FamilyState* dir = a.names(directory.family(), LockMode::kExclusive);
  if (!dir) a.hint(directory.family(), {LockMode::kExclusive, LockMode::kExclusive});
  if (!dir || !a.complete(*dir)) return Reason::kRetry;
  return dir;
}

}  // namespace

Result<void> VolumeRemover::remove(VolumeId id, bool keep_snapshots, Task& task) const {
  ETCFS_TRY(const auto volume, d_.catalog.volume(id));
  const std::string names = keys_.snapshot_names(id);
  ETCFS_TRY(const auto snapshots, d_.catalog.read({names, meta::prefix_end(names), 1}));
  if (snapshots.count > 0 && !keep_snapshots)
    return task.fail(Reason::kNotEmpty, "the volume has snapshots");
  const auto put_job = [&](Attempt&, Transaction& txn) -> Result<void> {
    txn.step().put(keys_.job(JobKind::kReclaim, id), meta::encode(d_.board.new_job()));
    return {};
  };
  ETCFS_CHECK(d_.entries.remove(id, volume.record, put_job, task));
  ETCFS_LOG_INFO("volume removed", log::field("name", in_quotes(volume.record.name)),
                 log::field("volume", id.v));
  return {};
}

// Inode flags and sticky bits do not protect the files of a removed volume.
Result<void> VolumeRemover::delete_next(Attempt& a, std::vector<Ino>& path) const {
  ETCFS_TRY(FamilyState* const dir, lock_whole(a, path.back()));
  Transaction txn(d_.store);
  if (!dir->dir || dir->entries.empty()) {
    if (dir->dir && path.size() == 1) {
      d_.deleter.delete_directory(*dir, txn);
      txn.commit();
    }
    path.pop_back();
    return {};
  }
  const auto [name, entry] = *dir->entries.begin();
  FamilyState* child = nullptr;
  if (entry.type == static_cast<std::uint8_t>(FileType::kDirectory)) {
    ETCFS_TRY(child, lock_whole(a, entry.ino));
  }
  ETCFS_TRY(const InodeRef inode, a.named_or_substitute(entry, path.back(), LockMode::kExclusive));
  // A damaged entry loses only its name, and fsck deals with the rest.
  const bool usable = !inode->gone && inode->rec.volume == dir->dir->rec.volume;
  if (usable && child && !child->entries.empty()) {
    path.push_back(entry.ino);
    return path.size() <= kMaxDepth ? Result<void>() : Reason::kCorrupt;
  }
  txn.erase_entry(*dir, name);
  if (usable && child) d_.deleter.delete_directory(*child, txn);
  if (usable && !child) d_.reaper.drop_link(inode, wall_now(), txn);
  if (child) {
    dir->dir->rec.nlink--;
    txn.put_inode(*dir->dir);
  }
  txn.commit();
  return {};
}

Result<void> VolumeRemover::delete_tree(VolumeId id) const {
  std::vector<Ino> path{Ino(id, 0)};
  for (std::uint64_t steps = 1; !path.empty(); ++steps) {
    ETCFS_CHECK(d_.runner.run(Access::kChange, [&](Attempt& a) { return delete_next(a, path); }));
    if (steps % kStepsPerYield == 0) rt::yield_to_all();
    if (steps % kStepsPerCommit == 0) ETCFS_CHECK(d_.stream.sync());
  }
  return d_.stream.sync();
}

Result<void> VolumeRemover::reclaim(const StoredJob& job) const {
  const VolumeId id = job.number;
  ETCFS_TRY(const auto root, d_.catalog.get(d_.catalog.tree_keys().inode(Ino(id, 0))));
  if (root) ETCFS_CHECK(delete_tree(id));
  ETCFS_TRY(const meta::Amount usage, d_.catalog.usage(id));
  if (usage.inodes > 0) return Reason::kWouldBlock;
  ETCFS_TRY(const auto volume, d_.catalog.volume(id));
  meta::Txn txn{.success = {meta::DeleteOp{d_.board.key(job)}, meta::DeleteOp{keys_.volume(id)},
                            meta::DeleteOp{keys_.recall(id)}, erase_prefix(keys_.quota_records(id)),
                            erase_prefix(keys_.family_blocks(id))}};
  ETCFS_CHECK(d_.snapshots.drop_clone(volume.record.origin, id, txn));
  return d_.board.commit(job, std::move(txn));
}

}  // namespace etcfs::fs
