#include "fs/volumes/volume_service.h"

#include <cerrno>

#include "base/log.h"
#include "base/text.h"
#include "fs/snapshots/snapshot_list.h"
#include "fs/volumes/directory_paths.h"
#include "fs/volumes/overwrite_settings.h"
#include "meta/schema/features.h"
#include "volume/listings/root_files.h"

namespace etcfs::fs {
namespace {

using Op = meta::ControlOperation;

bool creates_volume(Op op) {
  return op == Op::kCreateVolume || op == Op::kCloneVolume || op == Op::kRestoreVolume;
}

bool needs_changes(const meta::ControlRequest& request) {
  const Op op = request.operation;
  return request.read_only || request.if_unused || op == Op::kRollbackVolume ||
         op == Op::kRenameVolume || op == Op::kFlattenVolume;
}

bool names_volume(Op op) {
  return creates_volume(op) || op == Op::kRenameVolume || op == Op::kCreateCopy;
}

bool takes_snapshot(const meta::ControlRequest& request) {
  const Op op = request.operation;
  return op == Op::kCreateSnapshot || op == Op::kCreateSnapshotGroup || op == Op::kBeginSending ||
         op == Op::kReceiveSnapshot ||
         ((op == Op::kRollbackVolume || op == Op::kDemoteVolume) && !request.discard);
}

// Repeats a read at the newest revision if etcd compacts that revision meanwhile.
template <class Read>
auto read_newest(Read read) {
  for (;;)
    if (auto result = read(); result || result.error() != Reason::kCompacted) return result;
}

// Returns whether a rollback has replaced the request's volume. It then names the new one.
Result<bool> follow_rollback(const volume::Catalog& catalog, VolumeId asked,
                             meta::ControlRequest& request) {
  if (asked == VolumeId{} || request.operation == Op::kListSnapshots ||
      ReplicaService::serves(request.operation))
    return false;
  ETCFS_TRY(const VolumeId lineage, catalog.lineage(asked));
  ETCFS_TRY(const VolumeId now, catalog.current_number(lineage));
  return std::exchange(request.volume, now) != now;
}

}  // namespace

meta::ControlReply VolumeService::serve(const meta::ControlRequest& asked, Task& task,
                                        Temporaries& temporaries) const {
  meta::ControlReply reply;
  meta::ControlRequest request = asked;
  Result<void> done = check(request);
  if (done) done = resolve(request, task);
  if (done) done = dispatch(request, task, temporaries, reply);
  while (!done && done.error() == Reason::kNotFound) {
    const Result<bool> replaced = follow_rollback(d_.catalog, asked.volume, request);
    if (!replaced) done = replaced.failure();
    if (!replaced.value_or(false)) break;
    reply = {};
    done = check(request);
    if (done) done = dispatch(request, task, temporaries, reply);
  }
  if (done) {
    annotate(request, reply);
    return reply;
  }
  // After a fence, other nodes may have freed the records and blocks that the request has read.
  if (done.error() == Reason::kCorrupt || done.error() == Reason::kChecksum)
    if (Result<void> valid = d_.lease.wait(); !valid) done = std::move(valid);
  const Reason reason = done.error();
  if (reason == Reason::kFenced || reason == Reason::kShutdown)
    return {ECONNRESET, "the node was fenced or unmounted, and the request may or may not be done"};
  if (reason != Reason::kNotFound || done.failure().has_message())
    return {reason_errno(reason), done.message()};
  const bool snapshot = request.operation == Op::kKeepSnapshot ||
                        request.operation == Op::kRemoveSnapshot ||
                        (!request.hold.empty() && request.snapshot != SnapshotId{});
  return {ENOENT, snapshot ? "the snapshot does not exist" : "the volume does not exist"};
}

Result<void> VolumeService::require(std::uint64_t feature) const {
  const Result<void> supported = d_.limits.require_feature(feature);
  if (supported || supported.error() != Reason::kNotSupported) return supported;
  return Err(Reason::kNotSupported,
             fmt::format("the filesystem lacks the feature '{}'; run etcfsctl upgrade",
                         meta::feature_names(feature).at(0)));
}

Result<void> VolumeService::check(const meta::ControlRequest& request) const {
  const Op op = request.operation;
  ETCFS_CHECK(require(meta::kFeatureVolumes));
  if (request.overwrite.value_or(d_.super.overwrite) != d_.super.overwrite)
    ETCFS_CHECK(require(meta::kFeatureVolumeOverwrite));
  if (request.cluster_blocks != 0) ETCFS_CHECK(require(meta::kFeatureClusters));
  if (needs_changes(request)) ETCFS_CHECK(require(meta::kFeatureVolumeChanges));
  if (request.if_unused) ETCFS_CHECK(require(meta::kFeatureOpenGuard));
  if (op == Op::kCreateSnapshotGroup) ETCFS_CHECK(require(meta::kFeatureSnapshotGroups));
  if (request.replica || ReplicaService::serves(op))
    for (const std::uint64_t feature : ReplicaService::kFeatures) ETCFS_CHECK(require(feature));
  if (op == Op::kListVolumes || op == Op::kListSnapshots || op == Op::kDescribeReplicas) return {};
  if (op == Op::kListOwners || op == Op::kReadUnverified) return {};
  if (op == Op::kSetOwnerLimit) ETCFS_CHECK(require(meta::kFeatureOwnerQuota));
  if (op == Op::kSetCopy || request.carried) ETCFS_CHECK(require(meta::kFeatureCopySettings));
  if (d_.read_only()) return Err(Reason::kReadOnly, "the mount is read-only");
  if (names_volume(op) || takes_snapshot(request))
    if (const Result<void> valid = check_name(request.name); !valid)
      return Err(valid.error(), in_quotes(request.name) +
                                    " is not a valid name: use 1 to 255 bytes without a "
                                    "slash, other than '.' and '..'");
  if (op == Op::kSetSchedule) ETCFS_CHECK(require(meta::kFeatureRetention));
  if (op == Op::kPlaceHold || op == Op::kReleaseHold) {
    ETCFS_CHECK(require(meta::kFeatureRetention));
    ETCFS_CHECK(check_hold_tag(request.hold));
  }
  if (request.label.size() > meta::kMaxLabelBytes) return invalid("the label is too long");
  for (const auto& limit : {request.max_blocks, request.max_inodes})
    if (limit.value_or(0) >= static_cast<std::uint64_t>(meta::kMaxLimit))
      return invalid("a limit must be below 4 EiB, or 2^50 inodes");
  if (request.max_metadata) {
    if (request.max_metadata != meta::kAutomaticLimit &&
        *request.max_metadata >= static_cast<std::uint64_t>(meta::kMaxLimit))
      return invalid("a metadata limit must be below 1 PiB");
    ETCFS_CHECK(require(meta::kFeatureMetadataQuota));
  }
  if (!names_volume(op)) return {};
  // A lock on a family that does not exist yet would collide with the mkdir that creates it.
  ETCFS_CHECK(d_.stream.sync());
  ETCFS_TRY(const auto parent, d_.catalog.get(d_.catalog.tree_keys().inode(request.parent)));
  if (!parent || !request.parent.is_directory())
    return Err(Reason::kNotFound, "the parent is no directory of the live filesystem");
  return {};
}

Result<void> VolumeService::resolve(meta::ControlRequest& request, Task& task) const {
  if (request.volume == VolumeId{}) return {};
  if (request.when_idle)
    if (const Result<void> idle = d_.editor.await_idle(request.volume, task);
        !idle && idle.error() != Reason::kNotFound)
      return idle;
  ETCFS_TRY(request.volume, request.operation == Op::kListSnapshots
                                ? d_.catalog.lineage(request.volume)
                                : d_.catalog.current_number(request.volume));
  return {};
}

Result<void> VolumeService::add_volume(Result<VolumeEditor::Edited> edited,
                                       meta::ControlReply& reply) const {
  if (!edited) return edited.failure();
  ETCFS_TRY(meta::VolumeInfo info, with_usage(edited->id, std::move(edited->record)));
  reply.volumes.push_back(std::move(info));
  return {};
}

Result<void> VolumeService::dispatch(const meta::ControlRequest& request, Task& task,
                                     Temporaries& temporaries, meta::ControlReply& reply) const {
  if (ReplicaService::serves(request.operation)) return d_.replicas.serve(request, task, reply);
  switch (request.operation) {
    case Op::kCreateVolume:
    case Op::kCloneVolume:
    case Op::kRestoreVolume: {
      ETCFS_TRY(meta::VolumeInfo info, d_.loader.load(request, task));
      reply.volumes.push_back(std::move(info));
      return {};
    }
    case Op::kResizeVolume: {
      ETCFS_TRY(meta::VolumeInfo info, resize(request, task));
      reply.volumes.push_back(std::move(info));
      return {};
    }
    case Op::kSetVolume: {
      ETCFS_TRY(meta::VolumeInfo info, set(request, task));
      reply.volumes.push_back(std::move(info));
      return {};
    }
    case Op::kListVolumes: {
      ETCFS_TRY(reply.volumes, read_newest([&] { return list_volumes(request); }));
      return {};
    }
    case Op::kRollbackVolume:
      return d_.changes.roll_back(request, task, reply);
    case Op::kRenameVolume:
      return add_volume(d_.changes.rename(request, task), reply);
    case Op::kFlattenVolume:
      return add_volume(d_.changes.flatten(request.volume, task), reply);
    case Op::kRemoveVolume:
      return d_.remover.remove(request, task, reply);
    case Op::kCreateSnapshot: {
      ETCFS_TRY(meta::SnapshotInfo info, create_snapshot(request, task, temporaries));
      reply.snapshots.push_back(std::move(info));
      return {};
    }
    case Op::kCreateSnapshotGroup: {
      if (d_.limits.full()) return Reason::kMetadataFull;
      ETCFS_TRY(reply.snapshots, d_.creator.create_group(request, task));
      return {};
    }
    case Op::kSetOwnerLimit:
    case Op::kListOwners:
    case Op::kRecountOwners:
      return d_.owners.serve(request, task, reply);
    case Op::kRepairBlock:
      return d_.repairer.repair_block(request);
    case Op::kReadUnverified: {
      ETCFS_TRY(reply.data, d_.unverified.read(request.part.file, request.part.file_block));
      return {};
    }
    case Op::kKeepSnapshot:
      return d_.snapshots.keep(request.snapshot);
    case Op::kRemoveSnapshot:
      return d_.snapshots.remove(request.snapshot);
    case Op::kPlaceHold:
    case Op::kReleaseHold:
    case Op::kSetSchedule:
      return change_retention(request, task, reply);
    case Op::kListSnapshots: {
      const auto list = [&] { return list_snapshots(d_.catalog, d_.super.arena_blocks, request); };
      ETCFS_TRY(reply.snapshots, read_newest(list));
      return {};
    }
    default:
      break;
  }
  return Err(Reason::kNotSupported, "the daemon does not know this request; upgrade it");
}

Result<meta::SnapshotInfo> VolumeService::create_snapshot(const meta::ControlRequest& request,
                                                          Task& task,
                                                          Temporaries& temporaries) const {
  // A backup needs few records, and is most useful when etcd is in trouble.
  if (request.volume != VolumeId{}) {
    ETCFS_CHECK(d_.catalog.volume(request.volume));
    ETCFS_TRY(const bool removed, d_.catalog.is_being_reclaimed(request.volume));
    if (removed) return Reason::kNotFound;
    if (d_.limits.full()) return Reason::kMetadataFull;
  }
  Result<SnapshotCreator::Created> created = d_.creator.create(request, task);
  if (!created) {
    if (created.error() != Reason::kExists)
      ETCFS_LOG_WARN("snapshot not created", log::field("name", in_quotes(request.name)),
                     log::field("cause", created.message()));
    return created.failure();
  }
  if (created->temporary) temporaries.push_back(std::move(created->temporary));
  return std::move(created->info);
}

Result<void> VolumeService::change_retention(const meta::ControlRequest& request, Task& task,
                                             meta::ControlReply& reply) const {
  const bool schedule = request.operation == Op::kSetSchedule;
  if (!schedule && request.snapshot != SnapshotId{}) {
    ETCFS_TRY(reply.snapshots.emplace_back(), d_.holds.change_snapshot(request, task));
    return {};
  }
  ETCFS_TRY(auto edited, schedule ? d_.scheduler.set(request, task, reply)
                                  : d_.holds.change_volume(request, task));
  ETCFS_TRY(reply.volumes.emplace_back(), with_usage(edited.id, std::move(edited.record)));
  return {};
}

// The reply has the record that this request has stored, whatever other requests have done since.
Result<meta::VolumeInfo> VolumeService::with_usage(VolumeId id, meta::Volume record) const {
  ETCFS_CHECK(d_.stream.sync());
  ETCFS_TRY(const meta::Amount usage, read_newest([&] { return d_.catalog.usage(id); }));
  return meta::VolumeInfo{id, std::move(record), usage};
}

Result<meta::VolumeInfo> VolumeService::resize(const meta::ControlRequest& request,
                                               Task& task) const {
  const auto set_limits = [&](VolumeId id, meta::Volume& record, meta::Txn& txn) -> Result<void> {
    if (request.max_metadata && record.metadata_limit == meta::MetadataLimit::kUncounted)
      return Err(Reason::kNotSupported,
                 "the volume's metadata has not been counted yet; run etcfsctl upgrade");
    ETCFS_TRY(const meta::Amount usage, d_.catalog.usage(id));
    record.limit = requested_limit(request, record.limit);
    set_metadata_limit(record, request, usage.metadata, d_.limits.etcd_quota());
    // With the recall in the same transaction, the nodes follow even if this one dies.
    txn.success.emplace_back(meta::PutOp{d_.catalog.keys().recall(id)});
    return {};
  };
  ETCFS_TRY(auto edited, d_.editor.edit(request.volume, task, set_limits));
  ETCFS_CHECK(task.wait_for("the nodes that have written to the volume"));
  const Result<void> recalled = d_.escrow.recall(edited.id);
  if (!recalled && recalled.error() != Reason::kStale) return recalled.error();
  return with_usage(edited.id, std::move(edited.record));
}

Result<meta::VolumeInfo> VolumeService::set(const meta::ControlRequest& request, Task& task) const {
  const auto set_mode = [&](VolumeId id, meta::Volume& record, meta::Txn& txn) {
    txn.success.emplace_back(meta::PutOp{d_.catalog.keys().recall(id)});
    return apply_overwrite_settings(request, d_.super.overwrite, d_.limits, record);
  };
  ETCFS_TRY(auto edited, request.read_only ? d_.changes.set_read_only(
                                                 request.volume, *request.read_only, set_mode, task)
                                           : d_.editor.edit(request.volume, task, set_mode));
  const Result<void> applied = d_.escrow.await_overwrite_mode(edited.id, [&](const NodeName& node) {
    return task.wait_for("node " + in_quotes(node) + " to write back its data");
  });
  if (!applied && applied.error() != Reason::kStale) return applied.failure();
  return with_usage(edited.id, std::move(edited.record));
}

bool VolumeService::lacks_fence_agent() const {
  const auto nodes = d_.catalog.list(d_.catalog.tree_keys().all("live"));
  return nodes && std::ranges::all_of(*nodes, [](const meta::KeyValue& stored) {
           return meta::decode_live(stored.value).value_or({}).fence_agent.empty();
         });
}

Result<std::vector<meta::VolumeInfo>> VolumeService::all_volumes(Revision at) const {
  ETCFS_TRY(auto records, d_.catalog.volumes(at));
  ETCFS_TRY(auto usage, d_.catalog.usage_of_all(at));
  ETCFS_TRY(const auto jobs, d_.catalog.jobs(at));
  std::set<VolumeId> removed;
  for (const StoredJob& job : jobs)
    if (job.kind == JobKind::kReclaim) removed.insert(job.number);
  std::vector<meta::VolumeInfo> list;
  for (auto& [id, record] : records)
    list.push_back({id, std::move(record), usage[id], removed.contains(id)});
  return list;
}

Result<meta::VolumeInfo> VolumeService::one_volume(const meta::ControlRequest& request,
                                                   Revision at) const {
  meta::VolumeInfo info{.id = request.volume};
  if (info.id == VolumeId{}) {
    ETCFS_TRY(info.id, d_.catalog.volume_named(request.parent, request.name, at));
  }
  ETCFS_TRY(auto stored, d_.catalog.volume(info.id, at));
  info.record = std::move(stored.record);
  ETCFS_TRY(info.usage, d_.catalog.usage(info.id, at));
  ETCFS_TRY(info.removing, d_.catalog.is_being_reclaimed(info.id, at));
  return info;
}

Result<std::vector<meta::VolumeInfo>> VolumeService::list_volumes(
    const meta::ControlRequest& request) const {
  ETCFS_CHECK(d_.stream.sync());
  ETCFS_TRY(const Revision at, d_.catalog.revision());
  std::vector<meta::VolumeInfo> volumes;
  if (request.volume == VolumeId{} && request.name.empty()) {
    ETCFS_TRY(volumes, all_volumes(at));
  } else if (Result<meta::VolumeInfo> one = one_volume(request, at)) {
    volumes.push_back(std::move(*one));
  } else if (one.error() != Reason::kNotFound) {
    return one.error();
  }
  if (request.with_files)
    ETCFS_CHECK(volume::add_root_files(d_.catalog, d_.stream.limits().txn_ops, volumes));
  return volumes;
}

void VolumeService::annotate(const meta::ControlRequest& request, meta::ControlReply& reply) const {
  const std::uint64_t quota = d_.limits.etcd_quota(), limit = request.max_metadata.value_or(0);
  if (limit != meta::kAutomaticLimit && limit > quota)
    reply.message = fmt::format(
        "the metadata limit is above etcd's quota of {} MiB, so this volume can fill etcd",
        quota / kMiB);
  if (request.overwrite == meta::Overwrite::kInPlace && lacks_fence_agent())
    reply.message +=
        std::string(reply.message.empty() ? "" : "; ") +
        "no node has a fence agent, so a file that a dead node was overwriting stays "
        "locked until its device's timeouts have passed, or until etcfsctl fenced: run "
        "etcfsctl doctor";
  DirectoryPaths paths(d_.runner);
  for (meta::VolumeInfo& volume : reply.volumes) {
    volume.overwrite = volume.record.overwrite.value_or(d_.super.overwrite);
    d_.replicas.annotate(volume);
    if (volume.removing)
      volume.waiting_for = d_.waits.of_volume(volume.id).value_or("");
    else
      volume.parent_path = paths.path_of(volume.record.parent).value_or("");
  }
  if (request.snapshot == SnapshotId{} && !request.with_space) return;
  for (meta::SnapshotInfo& snapshot : reply.snapshots)
    if (snapshot.record.removed) snapshot.waiting_for = d_.waits.of_snapshot(snapshot).value_or("");
}

}  // namespace etcfs::fs
