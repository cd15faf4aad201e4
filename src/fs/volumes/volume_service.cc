#include "fs/volumes/volume_service.h"

#include <cerrno>

#include "base/text.h"
#include "fs/snapshots/snapshot_list.h"
#include "meta/schema/features.h"

namespace etcfs::fs {
namespace {

using Op = meta::ControlOperation;

bool creates_volume(Op op) {
  return op == Op::kCreateVolume || op == Op::kCloneVolume || op == Op::kRestoreVolume;
}

// Repeats a read at the newest revision if etcd compacts that revision meanwhile.
template <class Read>
auto read_newest(Read read) {
  for (;;)
    if (auto result = read(); result || result.error() != Reason::kCompacted) return result;
}

}  // namespace

meta::ControlReply VolumeService::serve(const meta::ControlRequest& request, Task& task,
                                        Temporaries& temporaries) const {
  meta::ControlReply reply;
  Result<void> done = check(request, task);
  if (done) done = dispatch(request, task, temporaries, reply);
  if (done) return reply;
  const Reason reason = done.error();
  if (reason == Reason::kFenced || reason == Reason::kShutdown)
    return {ECONNRESET, "the node was fenced or unmounted, and the request may or may not be done"};
  if (!task.message().empty()) return {reason_errno(reason), task.message()};
  if (reason != Reason::kNotFound) return {reason_errno(reason), std::string(reason_text(reason))};
  const bool snapshot =
      request.operation == Op::kKeepSnapshot || request.operation == Op::kRemoveSnapshot;
  return {ENOENT, snapshot ? "the snapshot does not exist" : "the volume does not exist"};
}

Result<void> VolumeService::check(const meta::ControlRequest& request, Task& task) const {
  const Op op = request.operation;
  const Result<void> supported = d_.limits.require_feature(meta::kFeatureVolumes);
  if (!supported && supported.error() == Reason::kNotSupported)
    return task.fail(Reason::kNotSupported,
                     "the filesystem lacks the feature 'volumes'; run etcfsctl upgrade");
  ETCFS_CHECK(supported);
  if (op == Op::kListVolumes || op == Op::kListSnapshots) return {};
  if (d_.read_only()) return task.fail(Reason::kReadOnly, "the mount is read-only");
  if (creates_volume(op) || op == Op::kCreateSnapshot)
    if (const Result<void> valid = check_name(request.name); !valid)
      return task.fail(valid.error(), in_quotes(request.name) +
                                          " is not a valid name: use 1 to 255 bytes without a "
                                          "slash, other than '.' and '..'");
  if (request.label.size() > meta::kMaxLabelBytes)
    return task.fail(Reason::kInvalid, "the label is too long");
  for (const auto& limit : {request.max_blocks, request.max_inodes})
    if (limit.value_or(0) >= static_cast<std::uint64_t>(meta::kMaxLimit))
      return task.fail(Reason::kInvalid, "a limit must be below 4 EiB, or 2^50 inodes");
  if (request.max_metadata) {
    if (request.max_metadata != meta::kAutomaticLimit &&
        *request.max_metadata >= static_cast<std::uint64_t>(meta::kMaxLimit))
      return task.fail(Reason::kInvalid, "a metadata limit must be below 1 PiB");
    const Result<void> counted = d_.limits.require_feature(meta::kFeatureMetadataQuota);
    if (!counted && counted.error() == Reason::kNotSupported)
      return task.fail(Reason::kNotSupported,
                       "the filesystem lacks the feature 'metadata-quota'; run etcfsctl upgrade");
    ETCFS_CHECK(counted);
  }
  if (!creates_volume(op)) return {};
  // A lock on a family that does not exist yet would collide with the mkdir that creates it.
  ETCFS_CHECK(d_.stream.sync());
  ETCFS_TRY(const auto parent, d_.catalog.get(d_.catalog.tree_keys().inode(request.parent)));
  if (!parent || !request.parent.is_directory())
    return task.fail(Reason::kNotFound, "the parent is no directory of the live filesystem");
  return {};
}

Result<void> VolumeService::dispatch(const meta::ControlRequest& request, Task& task,
                                     Temporaries& temporaries, meta::ControlReply& reply) const {
  switch (request.operation) {
    case Op::kCreateVolume:
    case Op::kCloneVolume:
    case Op::kRestoreVolume: {
      ETCFS_TRY(meta::VolumeInfo info, d_.loader.load(request, task));
      reply.volumes.push_back(std::move(info));
      return {};
    }
    case Op::kResizeVolume:
      ETCFS_CHECK(resize(request, task));
      [[fallthrough]];
    case Op::kListVolumes: {
      ETCFS_TRY(reply.volumes, read_newest([&] { return list_volumes(request.volume); }));
      return {};
    }
    case Op::kRemoveVolume:
      return d_.remover.remove(request.volume, request.keep_snapshots, task);
    case Op::kCreateSnapshot: {
      // A backup needs few records, and is most useful when etcd is in trouble.
      if (request.volume != VolumeId{}) {
        ETCFS_CHECK(d_.catalog.volume(request.volume));
        if (d_.limits.full()) return Reason::kMetadataFull;
      }
      ETCFS_TRY(SnapshotCreator::Created created, d_.creator.create(request, task));
      if (created.temporary) temporaries.push_back(std::move(created.temporary));
      reply.snapshots.push_back(std::move(created.info));
      return {};
    }
    case Op::kKeepSnapshot:
      return d_.snapshots.keep(request.snapshot);
    case Op::kRemoveSnapshot:
      return d_.snapshots.remove(request.snapshot);
    case Op::kListSnapshots: {
      const auto list = [&] { return list_snapshots(d_.catalog, d_.super.arena_blocks, request); };
      ETCFS_TRY(reply.snapshots, read_newest(list));
      return {};
    }
  }
  return task.fail(Reason::kNotSupported, "the daemon does not know this request; upgrade it");
}

Result<void> VolumeService::resize(const meta::ControlRequest& request, Task& task) const {
  const std::string key = d_.catalog.keys().volume(request.volume);
  for (std::optional<Revision> stored; !stored;) {
    ETCFS_TRY(auto volume, d_.catalog.volume(request.volume));
    if (request.max_metadata && volume.record.metadata_limit == meta::MetadataLimit::kUncounted)
      return task.fail(Reason::kNotSupported,
                       "the volume's metadata has not been counted yet; run etcfsctl upgrade");
    ETCFS_TRY(const meta::Amount usage, d_.catalog.usage(request.volume));
    volume.record.limit = requested_limit(request, volume.record.limit);
    set_metadata_limit(volume.record, request, usage.metadata, d_.limits.etcd_quota());
    ETCFS_TRY(stored,
              d_.writer.attempt({.compares = {unchanged(key, volume.modified)},
                                 .success = {meta::PutOp{key, meta::encode(volume.record)}}}));
  }
  return d_.escrow.recall(request.volume);
}

Result<std::vector<meta::VolumeInfo>> VolumeService::list_volumes(VolumeId only) const {
  ETCFS_CHECK(d_.stream.sync());
  ETCFS_TRY(const Revision at, d_.catalog.revision());
  std::map<VolumeId, meta::Volume> records;
  if (only == VolumeId{}) {
    ETCFS_TRY(records, d_.catalog.volumes(at));
  } else if (auto one = d_.catalog.volume(only, at)) {
    records[only] = std::move(one->record);
  } else if (one.error() != Reason::kNotFound) {
    return one.error();
  }
  ETCFS_TRY(const auto jobs, d_.catalog.jobs(at));
  std::vector<meta::VolumeInfo> list;
  for (auto& [id, record] : records) {
    meta::VolumeInfo& info = list.emplace_back(meta::VolumeInfo{id, std::move(record)});
    ETCFS_TRY(info.usage, d_.catalog.usage(id, at));
    for (const StoredJob& job : jobs)
      info.removing = info.removing || (job.kind == JobKind::kReclaim && job.number == id);
  }
  return list;
}

}  // namespace etcfs::fs
