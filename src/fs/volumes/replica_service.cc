#include "fs/volumes/replica_service.h"

#include "base/log.h"
#include "base/text.h"
#include "fs/snapshots/snapshot_list.h"
#include "volume/replicas.h"

namespace etcfs::fs {
namespace {

// Makes the request one for the live tree of a copy. CopyTree relies on the mode.
void ask_for_empty_root(meta::ControlRequest& request) {
  request.operation = meta::ControlOperation::kCreateVolume;
  request.read_only = true;
  request.mode = 0700;
}

}  // namespace

bool ReplicaService::serves(meta::ControlOperation operation) {
  return operation >= meta::ControlOperation::kCreateCopy &&
         operation <= meta::ControlOperation::kSetCopy;
}

Result<void> ReplicaService::serve(meta::ControlRequest request, Task& task,
                                   meta::ControlReply& reply) const {
  using enum meta::ControlOperation;
  if (request.operation == kDescribeReplicas) return describe(request.volume, reply);
  if (request.operation == kEndSending)
    return end_sending(request.snapshot, request.replica ? request.replica->taken : 0);
  if (request.operation == kPromoteCopy) return promote(request.volume, {}, task, reply);
  if (request.operation == kPromoteSnapshot)
    return promote(request.volume, request.snapshot, task, reply);
  if (request.operation == kSetCopy) return set_copy(request, task, reply);
  if (!request.replica ||
      request.replica->peer.size() + request.replica->peer_name.size() > 16 * kKiB)
    return invalid("the request has no valid link");
  if (request.operation == kDemoteVolume) return demote(std::move(request), task, reply);
  if (request.operation == kBeginSending || request.operation == kReceiveSnapshot)
    return add_snapshot(std::move(request), task, reply);
  if (request.operation != kCreateCopy) return Reason::kNotSupported;
  ask_for_empty_root(request);
  ETCFS_TRY(reply.volumes.emplace_back(), d_.loader.load(request, task));
  return {};
}

void ReplicaService::annotate(meta::VolumeInfo& volume) const {
  const auto shown = volume::shown_snapshot(d_.catalog, volume.id, volume.record);
  if (volume.removing || !shown || !*shown) return;
  volume.usage.blocks = (*shown)->record.usage.blocks;
  volume.usage.inodes = (*shown)->record.usage.inodes;
}

Result<void> ReplicaService::describe(VolumeId volume, meta::ControlReply& reply) const {
  meta::ControlRequest filter{.live_only = true};
  if (volume != VolumeId{}) {
    ETCFS_TRY(filter.volume, d_.catalog.lineage(volume));
  }
  Result<std::vector<meta::SnapshotInfo>> all = Reason::kCompacted;
  while (!all && all.error() == Reason::kCompacted)
    all = list_snapshots(d_.catalog, d_.super.arena_blocks, filter);
  ETCFS_TRY(reply.snapshots, std::move(all));
  std::erase_if(reply.snapshots, [](const auto& snapshot) { return !snapshot.record.replica; });
  reply.filesystem = d_.super.uuid;
  const Result<void> upgraded = d_.limits.require_feature(meta::kFeatureCopySettings);
  if (!upgraded && upgraded.error() != Reason::kNotSupported) return upgraded;
  reply.features = d_.limits.known_features();
  reply.etcd_room = d_.limits.room();
  return {};
}

Result<void> ReplicaService::add_snapshot(meta::ControlRequest request, Task& task,
                                          meta::ControlReply& reply) const {
  if (!request.carried && !request.name.starts_with(volume::kReplicaPrefix))
    return invalid("the name of a replicated snapshot must begin with 'replica'");
  const bool receives = request.operation == meta::ControlOperation::kReceiveSnapshot;
  request.replica->state = receives ? meta::ReplicaState::kReceived : meta::ReplicaState::kSending;
  request.temporary = false;
  ETCFS_CHECK(d_.catalog.volume(request.volume));
  if (d_.limits.full()) return Reason::kMetadataFull;
  ETCFS_TRY(SnapshotCreator::Created created, d_.creator.create(request, task));
  reply.snapshots.push_back(std::move(created.info));
  return {};
}

Result<void> ReplicaService::end_sending(SnapshotId id, std::int64_t taken) const {
  for (const std::string key = d_.catalog.keys().snapshot(id);;) {
    auto stored = d_.catalog.snapshot(id);
    if (stored ? stored->record.removed : stored.error() == Reason::kNotFound)
      return Err(Reason::kNotFound, "the snapshot that was sent has been removed");
    if (!stored) return stored.error();
    std::optional<meta::ReplicaMark>& mark = stored->record.replica;
    if (!mark || (mark->state != meta::ReplicaState::kSending && mark->taken >= taken)) return {};
    if (mark->state == meta::ReplicaState::kSending) mark->state = meta::ReplicaState::kSent;
    mark->taken = std::max(mark->taken, taken);
    ETCFS_TRY(const auto done,
              d_.writer.attempt({.compares = {unchanged(key, stored->modified)},
                                 .success = {meta::PutOp{key, meta::encode(stored->record)}}}));
    if (done) return {};
  }
}

Result<void> ReplicaService::set_copy(const meta::ControlRequest& request, Task& task,
                                      meta::ControlReply& reply) const {
  if (std::max(request.keep, request.min_keep).value_or(0) > meta::kMaxKeep)
    return invalid(fmt::format("a replica keeps at most {} snapshots", meta::kMaxKeep));
  const auto edit = [&request](VolumeId, meta::Volume& record, meta::Txn&) -> Result<void> {
    if (record.replica.copy_of == 0) return invalid("the volume is not a replica");
    meta::CopySettings& copy = record.copy;
    copy = {request.keep.value_or(copy.keep), request.min_keep.value_or(copy.min_keep),
            request.max_blocks.value_or(copy.max_blocks), request.applied.value_or(copy.applied)};
    return {};
  };
  ETCFS_TRY(auto edited, d_.editor.edit(request.volume, task, edit));
  ETCFS_TRY(const meta::Amount usage, d_.catalog.usage(edited.id));
  reply.volumes.push_back({edited.id, std::move(edited.record), usage});
  return {};
}

// While the record is locked, a transfer can only end if its intent exists already.
Result<meta::SnapshotInfo> ReplicaService::settled_content(VolumeId id, const meta::Volume& record,
                                                           Task& task) const {
  if (record.replica.copy_of == 0) return invalid("the volume is not a replica");
  ETCFS_CHECK(d_.editor.await_snapshot(id, task));
  ETCFS_TRY(auto shown, volume::shown_snapshot(d_.catalog, id, record));
  if (!shown) return invalid("the replica has no files, because no transfer to it has ended");
  return std::move(*shown);
}

Result<meta::SnapshotInfo> ReplicaService::own_snapshot(VolumeId lineage, SnapshotId id) const {
  auto stored = d_.catalog.snapshot(id);
  if (!stored && stored.error() != Reason::kNotFound) return stored.error();
  if (!stored || stored->record.removed || stored->record.volume != lineage)
    return Err(Reason::kNotFound, "the replica has no such snapshot");
  return meta::SnapshotInfo{id, std::move(stored->record)};
}

Result<void> ReplicaService::promote(VolumeId id, std::optional<SnapshotId> chosen, Task& task,
                                     meta::ControlReply& reply) const {
  for (;;) {
    ETCFS_TRY(const auto copy, d_.catalog.volume(id));
    ETCFS_TRY(const meta::SnapshotInfo origin,
              chosen ? own_snapshot(copy.record.lineage_of(id), *chosen)
                     : settled_content(id, copy.record, task));
    bool switched = false;
    const auto adjust = [&](VolumeId now, meta::Volume& record) -> Result<void> {
      ETCFS_TRY(const meta::SnapshotInfo shown, settled_content(now, record, task));
      switched = !chosen && shown.id != origin.id;
      if (switched) return Reason::kBusy;
      const std::uint64_t source = shown.record.replica->generation;
      record.replica = {.generation = std::max(record.replica.generation, source) + 1};
      record.limit.blocks = origin.record.limit.blocks;
      record.limit.inodes = origin.record.limit.inodes;
      set_metadata_limit(record, {}, 0, d_.limits.etcd_quota());
      return {};
    };
    const Result<void> done =
        d_.replacer.replace({.operation = meta::ControlOperation::kCloneVolume,
                             .volume = id,
                             .snapshot = origin.id,
                             .read_only = false,
                             .discard = true},
                            adjust, task, reply);
    if (switched) continue;
    if (!done && done.error() == Reason::kCorrupt)
      return Err(Reason::kCorrupt, "the snapshot " + in_quotes(origin.record.name) +
                                       " is damaged; name another one of the replica's .snapshots");
    ETCFS_CHECK(done);
    ETCFS_LOG_INFO("replica promoted", log::field("name", in_quotes(copy.record.name)),
                   log::field("snapshot", in_quotes(origin.record.name)));
    reply.snapshots = {origin};
    return {};
  }
}

Result<void> ReplicaService::demote(meta::ControlRequest request, Task& task,
                                    meta::ControlReply& reply) const {
  const auto adjust = [&](VolumeId id, meta::Volume& record) -> Result<void> {
    if (record.replica != request.role || record.replica.copy_of != 0)
      return Err(Reason::kBusy, "the volume was promoted or reversed during the transfer");
    record.replica.copy_of = request.replica->link;
    ETCFS_TRY(const auto shown, volume::shown_snapshot(d_.catalog, id, record));
    return shown ? Result<void>()
                 : invalid("the volume has received no snapshot that it could show");
  };
  ask_for_empty_root(request);
  return d_.replacer.replace(request, adjust, task, reply);
}

}  // namespace etcfs::fs
