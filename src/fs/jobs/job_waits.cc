#include "fs/jobs/job_waits.h"

#include <fmt/format.h>

#include "base/text.h"

namespace etcfs::fs {
namespace {

constexpr const char* kCompaction = "etcd to compact its history, because it is nearly full";

std::string takeover_from(const NodeName& failed) {
  return "a writable mount to take the work over from node " + in_quotes(failed);
}

}  // namespace

std::string snapshot_in_progress(const meta::Job& intent) {
  return "the snapshot that node " + in_quotes(intent.owner) + " is creating";
}

std::string fencing_of(const NodeName& failed) {
  return fmt::format(
      "the failed node {} to be fenced; once it can no longer write, see 'etcfsctl fenced'",
      in_quotes(failed));
}

Result<bool> JobWaits::has_ended(const NodeName& node, Epoch epoch) const {
  ETCFS_TRY(auto epochs, d_.catalog.epochs());
  return epoch < epochs[node];
}

Result<std::string> JobWaits::of_volume(VolumeId id) const {
  ETCFS_TRY(const auto job, d_.board.read(JobKind::kReclaim, id));
  if (!job) return std::string();
  ETCFS_TRY(const bool ownerless, has_ended(job->record.owner, job->record.owner_epoch));
  if (ownerless) return takeover_from(job->record.owner);
  ETCFS_TRY(const auto root, d_.catalog.get(d_.catalog.tree_keys().inode(Ino(id, 0))));
  if (!root) return std::string("the last close of its files, on any node");
  if (job->record.replaced) {
    ETCFS_TRY(const auto silent, d_.board.find_silent(job->modified));
    if (silent) return "a reply from node " + in_quotes(*silent);
  }
  return std::string(d_.limits.paces_deletion() ? kCompaction : "");
}

Result<NodeName> JobWaits::failed_token_owner(SnapshotId id) const {
  ETCFS_TRY(const auto blocks, d_.catalog.manifest_blocks(id));
  if (blocks.empty()) return NodeName();
  const ArenaNo n{static_cast<decltype(ArenaNo::v)>(blocks.front().block / d_.super.arena_blocks)};
  ETCFS_TRY(const auto stored, d_.catalog.get(d_.catalog.tree_keys().arena(n)));
  ETCFS_TRY(const meta::Arena arena, meta::decode_arena(stored ? stored->value : ""));
  if (arena.owner.empty()) return NodeName();
  ETCFS_TRY(const bool failed, has_ended(arena.owner, arena.owner_epoch));
  return failed ? arena.owner : NodeName();
}

// The causes are in the order of SnapshotRemover::release().
Result<std::string> JobWaits::of_snapshot(const meta::SnapshotInfo& snapshot) const {
  const SnapshotId id = snapshot.id;
  // A snapshot with clones outlives its jobs, so only this tells a client that one is running.
  const char* const working =
      snapshot.clones > 0 ? "the release of the blocks that no clone shares" : "";
  ETCFS_TRY(auto job, d_.board.read(JobKind::kRelease, id));
  if (!job) {
    ETCFS_TRY(job, d_.board.read(JobKind::kSettle, id));
  }
  if (!job) return std::string();
  ETCFS_TRY(const bool ownerless, has_ended(job->record.owner, job->record.owner_epoch));
  if (ownerless) return takeover_from(job->record.owner);
  ETCFS_TRY(const auto silent, d_.board.find_silent(job->modified));
  if (silent) return "a reply from node " + in_quotes(*silent);
  if (job->kind == JobKind::kSettle) return std::string(working);
  if (!snapshot.record.token_hash.empty()) {
    ETCFS_TRY(const NodeName failed, failed_token_owner(id));
    if (!failed.empty()) return fencing_of(failed);
  }
  ETCFS_TRY(const auto intent, d_.board.read(JobKind::kCreate, {}));
  if (intent) return snapshot_in_progress(intent->record);
  return std::string(d_.limits.paces_deletion() ? kCompaction : working);
}

}  // namespace etcfs::fs
