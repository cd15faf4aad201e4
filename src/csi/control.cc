#include "csi/control.h"

#include <fmt/format.h>
#include <sys/stat.h>

#include <algorithm>
#include <cerrno>
#include <charconv>

#include "base/log.h"
#include "base/text.h"
#include "base/units.h"

namespace etcfs::csi {
namespace {

using Operation = meta::ControlOperation;

Code code_of_control_error(int error) {
  switch (error) {
    case EOPNOTSUPP:
      return Code::kUnimplemented;
    case ENOENT:
      return Code::kNotFound;
    case EEXIST:
      return Code::kAlreadyExists;
    case ENOSPC:
    case EDQUOT:
    case EMLINK:
      return Code::kResourceExhausted;
    case EINVAL:
    case ENAMETOOLONG:
      return Code::kInvalidArgument;
    case EPERM:
    case EACCES:
    case EROFS:
      return Code::kFailedPrecondition;
    case EBUSY:
    case ECANCELED:
      return Code::kAborted;
    default:  // with this code, Kubernetes retries until it knows the outcome
      return Code::kUnavailable;
  }
}

// The size limit of an EtcFS volume is a number of blocks. 0 if the range is open at both ends.
Outcome<std::int64_t> blocks_for(SizeRange size) {
  if (size.bytes() == 0) return 0;
  const std::int64_t block = bytes_of(1);
  const std::int64_t blocks =
      size.required != 0 ? (size.required - 1) / block + 1 : size.limit / block;
  if (blocks >= meta::kMaxLimit)
    return Failure{Code::kOutOfRange, "a volume must be smaller than 4 EiB"};
  if (blocks == 0 || !size.contains(bytes_of(blocks)))
    return Failure{Code::kOutOfRange,
                   fmt::format("the capacity range must contain a multiple of {} bytes", block)};
  return blocks;
}

// A volume can exceed a limit that an administrator has lowered.
std::int64_t size_in_blocks(meta::Amount limit, meta::Amount usage) {
  return std::max(limit.blocks, usage.blocks);
}

// The size limit for a clone of a source with this limit and usage.
Outcome<std::int64_t> blocks_for_clone(const NewVolume& wanted, meta::Amount limit,
                                       meta::Amount usage) {
  if (wanted.parameters.inodes != 0 && usage.inodes > wanted.parameters.inodes)
    return Failure{Code::kInvalidArgument,
                   fmt::format("the source {} has {} inodes, more than the parameter inodes allows",
                               in_quotes(wanted.source.id), usage.inodes)};
  const std::int64_t least = size_in_blocks(limit, usage);
  CSI_TRY(const std::int64_t blocks, blocks_for(wanted.size));
  if (blocks == 0) return limit.blocks == 0 ? 0 : least;
  if (blocks < least)
    return Failure{
        Code::kOutOfRange,
        fmt::format("the volume cannot be smaller than its source {}, which has {} bytes",
                    in_quotes(wanted.source.id), bytes_of(least))};
  return blocks;
}

// With the name in it, an old id does not match a number that is used again after a restore.
std::string id_of(const meta::SnapshotInfo& snapshot) {
  return fmt::format("{}-{}", snapshot.id.v, id_for(snapshot.record.name)).substr(0, kMaxIdBytes);
}

SnapshotRecord record_of(const meta::SnapshotInfo& snapshot) {
  return {.id = id_of(snapshot),
          .volume = parse_snapshot_label(snapshot.record.label).value_or(""),
          .size_bytes = bytes_of(size_in_blocks(snapshot.record.limit, snapshot.record.usage)),
          .created = snapshot.record.created};
}

}  // namespace

std::int64_t bytes_of(std::int64_t blocks) {
  return blocks * static_cast<std::int64_t>(kBlockBytes);
}

Outcome<meta::ControlReply> Control::call(const meta::ControlRequest& request) {
  meta::ControlReply reply = client_.call(request);
  if (reply.error == 0 && !reply.message.empty())
    ETCFS_LOG_WARN("the daemon has a warning", log::field("volume", in_quotes(request.name)),
                   log::field("warning", reply.message));
  if (reply.error == 0) return reply;
  const std::string path = in_quotes(path_of(root_));
  if (const std::size_t at = reply.message.find(path); at != std::string::npos)
    reply.message.replace(at, path.size(), "the filesystem");
  return Failure{code_of_control_error(reply.error), escape_controls(reply.message)};
}

Outcome<meta::ControlReply> Control::query(const meta::ControlRequest& request) {
  auto reply = call(request);
  if (reply.failed_with(Code::kUnimplemented) || reply.failed_with(Code::kNotFound))
    return meta::ControlReply();
  return reply;
}

Outcome<bool> Control::supports(Operation operation) {
  // No volume has this number, so the reply is short and nothing changes.
  const auto reply = call({.operation = operation, .volume = kRootFamily});
  if (reply.failed_with(Code::kUnimplemented)) return false;
  if (!reply.failed_with(Code::kNotFound)) CSI_CHECK(reply);
  return true;
}

Outcome<bool> Control::has_volumes() { return supports(Operation::kListVolumes); }
Outcome<bool> Control::has_overwrite_modes() { return supports(Operation::kSetVolume); }

Outcome<std::optional<meta::VolumeInfo>> Control::volume_at(const Fd& directory) {
  struct statx status {};
  if (::statx(directory.get(), "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_INO, &status) != 0)
    return system_failure("stat", "the volume");
  // Each directory has a family of its own.
  CSI_TRY(const auto reply,
          query({.operation = Operation::kListVolumes, .volume = Ino(status.stx_ino).family()}));
  if (reply.volumes.empty()) return std::optional<meta::VolumeInfo>();
  if (reply.volumes[0].removing) return Failure{Code::kNotFound, "the volume was deleted"};
  return std::optional(reply.volumes[0]);
}

Outcome<std::map<std::string, meta::VolumeInfo>> Control::top_level_volumes(VolumeId only) {
  CSI_TRY(const auto reply, query({.operation = Operation::kListVolumes, .volume = only}));
  std::map<std::string, meta::VolumeInfo> volumes;
  for (const meta::VolumeInfo& volume : reply.volumes)
    if (volume.record.parent == kRootIno && !volume.removing) volumes[volume.record.name] = volume;
  return volumes;
}

Status Control::create_volume(const std::string& name, const NewVolume& wanted) {
  CSI_TRY(const std::int64_t blocks, blocks_for(wanted.size));
  const Ownership& owner = wanted.parameters.ownership;
  CSI_CHECK(call({.operation = Operation::kCreateVolume,
                  .parent = kRootIno,
                  .name = name,
                  .max_blocks = blocks,
                  .max_inodes = wanted.parameters.inodes,
                  .mode = owner.mode,
                  .uid = owner.uid,
                  .gid = owner.gid,
                  .label = volume_label_for(wanted),
                  .overwrite = wanted.parameters.overwrite}));
  return {};
}

// The root keeps the owner and mode that it has in the source, like every other file.
Status Control::clone(const std::string& name, const NewVolume& wanted,
                      const meta::SnapshotInfo& source) {
  CSI_TRY(const std::int64_t blocks,
          blocks_for_clone(wanted, source.record.limit, source.record.usage));
  CSI_CHECK(call({.operation = Operation::kCloneVolume,
                  .parent = kRootIno,
                  .name = name,
                  .snapshot = source.id,
                  .max_blocks = blocks,
                  .max_inodes = wanted.parameters.inodes,
                  .label = volume_label_for(wanted),
                  .overwrite = wanted.parameters.overwrite}));
  return {};
}

Status Control::clone_snapshot(const std::string& name, const NewVolume& wanted) {
  CSI_TRY(const auto found, snapshots(wanted.source.id));
  if (found.empty())
    return Failure{Code::kNotFound,
                   "the snapshot " + in_quotes(wanted.source.id) + " does not exist"};
  return clone(name, wanted, found[0]);
}

// The daemon removes the temporary snapshot when this object or this process ends.
Status Control::clone_volume(const std::string& name, const NewVolume& wanted,
                             const meta::VolumeInfo& source) {
  // Kubernetes repeats a refused call, and each snapshot involves all nodes.
  CSI_CHECK(blocks_for_clone(wanted, source.record.limit, source.usage));
  CSI_TRY(const meta::SnapshotInfo snapshot,
          take_snapshot(
              {.name = "csi-clone-" + random_name(), .volume = source.id, .temporary = true}));
  return clone(name, wanted, snapshot);
}

Outcome<std::int64_t> Control::expand(const meta::VolumeInfo& volume, SizeRange size) {
  const std::int64_t current = volume.record.limit.blocks;
  if (current == 0) return size.bytes();  // a limit would make the volume smaller
  if (bytes_of(current) >= size.bytes()) return bytes_of(current);
  CSI_TRY(const std::int64_t blocks, blocks_for(size));
  CSI_CHECK(
      call({.operation = Operation::kResizeVolume, .volume = volume.id, .max_blocks = blocks}));
  return bytes_of(blocks);
}

Status Control::remove_volume(VolumeId volume) {
  const auto reply =
      call({.operation = Operation::kRemoveVolume, .volume = volume, .keep_snapshots = true});
  if (!reply.failed_with(Code::kNotFound)) CSI_CHECK(reply);
  return {};
}

Outcome<meta::SnapshotInfo> Control::take_snapshot(meta::ControlRequest request) {
  request.operation = Operation::kCreateSnapshot;
  CSI_TRY(const auto reply, call(request));
  if (reply.snapshots.empty())
    return Failure{Code::kUnavailable, "the daemon's reply has no snapshot"};
  return reply.snapshots[0];
}

// Omits the snapshots of the whole filesystem, which belong to backups.
Outcome<std::vector<meta::SnapshotInfo>> Control::snapshots(const std::string& id,
                                                            const std::string& name) {
  SnapshotId number;
  std::from_chars(id.data(), id.data() + id.size(), number.v);
  if (!id.empty() && (number < meta::kLastSnapshot || number > meta::kFirstSnapshot))
    return std::vector<meta::SnapshotInfo>();
  CSI_TRY(auto reply, query({.operation = Operation::kListSnapshots,
                             .name = name,
                             .snapshot = number,
                             .live_only = true}));
  std::erase_if(reply.snapshots, [&](const meta::SnapshotInfo& snapshot) {
    return snapshot.record.removed || snapshot.temporary || snapshot.record.volume == VolumeId() ||
           (!id.empty() && id_of(snapshot) != id);
  });
  return std::move(reply.snapshots);
}

Outcome<SnapshotRecord> Control::snapshot_named(const std::string& name) {
  CSI_TRY(const auto all, snapshots("", name));
  for (const meta::SnapshotInfo& snapshot : all)
    if (snapshot.record.name == name && parse_snapshot_label(snapshot.record.label))
      return record_of(snapshot);
  return Failure{Code::kNotFound, "no snapshot has the name " + in_quotes(name)};
}

Outcome<SnapshotRecord> Control::create_snapshot(const std::string& name, VolumeId volume,
                                                 const std::string& volume_id) {
  CSI_TRY(const meta::SnapshotInfo snapshot,
          take_snapshot({.name = name, .volume = volume, .label = snapshot_label_for(volume_id)}));
  return record_of(snapshot);
}

Status Control::remove_snapshot(const std::string& id) {
  CSI_TRY(const auto found, snapshots(id));
  if (found.empty()) return {};
  if (!parse_snapshot_label(found[0].record.label))
    return Failure{Code::kFailedPrecondition, "the driver did not create the snapshot " +
                                                  in_quotes(id) + ", and never deletes it"};
  const auto reply = call({.operation = Operation::kRemoveSnapshot, .snapshot = found[0].id});
  if (!reply.failed_with(Code::kNotFound)) CSI_CHECK(reply);
  return {};
}

Outcome<std::vector<SnapshotRecord>> Control::list_snapshots(const std::string& id) {
  CSI_TRY(const auto found, snapshots(id));
  std::vector<SnapshotRecord> records(found.size());
  std::ranges::transform(found, records.begin(), record_of);
  if (std::ranges::count(records, "", &SnapshotRecord::volume) == 0) return records;
  // A snapshot that the driver did not create does not record the id of its volume.
  CSI_TRY(const auto volumes, top_level_volumes(id.empty() ? VolumeId() : found[0].record.volume));
  std::map<VolumeId, std::string> names;
  for (const auto& [name, volume] : volumes) names[volume.record.lineage_of(volume.id)] = name;
  for (std::size_t i = 0; i < found.size(); ++i) {
    const VolumeId volume = found[i].record.volume;
    if (records[i].volume.empty())
      records[i].volume = names.contains(volume) ? names[volume] : fmt::format("/{}", volume.v);
  }
  return records;
}

}  // namespace etcfs::csi
