// The encoding of control.h.
#include "meta/schema/control.h"

#include "meta/schema/codec/volume_messages.h"

namespace etcfs::meta {
namespace {

// Is added to the operation, because an older daemon would ignore a field and delete the files.
constexpr std::uint32_t kIfUnused = 1U << 16;

void store_root(pb::ControlReply::RootFiles& out, const RootFiles& root) {
  out.set_more(root.more);
  for (const auto& [name, size] : root.sizes) {
    pb::ControlReply::RootFiles::File& file = *out.add_files();
    file.set_name(name);
    file.set_size(size);
  }
}

RootFiles load_root(const pb::ControlReply::RootFiles& in) {
  RootFiles root{.more = in.more()};
  for (const auto& file : in.files()) root.sizes.emplace_back(file.name(), file.size());
  return root;
}

void store_owner(pb::ControlReply::OwnerInfo& out, const OwnerInfo& info) {
  out.set_group(info.owner.kind == Owner::Kind::kGroup);
  out.set_id(info.owner.id);
  store(*out.mutable_usage(), info.usage);
  store(*out.mutable_limit(), info.limit);
  out.set_metadata(info.metadata);
  out.set_metadata_limit(info.metadata_limit);
}

Result<OwnerInfo> load_owner(const pb::ControlReply::OwnerInfo& in) {
  ETCFS_TRY(const Amount usage, load(in.usage()));
  ETCFS_TRY(const Amount limit, load(in.limit(), 0));
  return OwnerInfo{{in.group() ? Owner::Kind::kGroup : Owner::Kind::kUser, in.id()},
                   usage,
                   limit,
                   in.metadata(),
                   in.metadata_limit()};
}

}  // namespace

std::string encode(const ControlRequest& request) {
  pb::ControlRequest out;
  out.set_operation(static_cast<std::uint32_t>(request.operation) |
                    (request.if_unused ? kIfUnused : 0));
  out.set_parent(request.parent.v);
  out.set_name(request.name);
  out.set_volume(request.volume.v);
  out.set_snapshot(request.snapshot.v);
  if (request.max_blocks) out.set_max_blocks(*request.max_blocks);
  if (request.max_inodes) out.set_max_inodes(*request.max_inodes);
  if (request.max_metadata) out.set_max_metadata(*request.max_metadata);
  if (request.mode) out.set_mode(*request.mode);
  if (request.uid) out.set_uid(*request.uid);
  if (request.gid) out.set_gid(*request.gid);
  out.set_temporary(request.temporary);
  out.set_keep_snapshots(request.keep_snapshots);
  out.set_remove_snapshots(request.remove_snapshots);
  out.set_live_only(request.live_only);
  out.set_with_space(request.with_space);
  out.set_use_reserve(request.use_reserve);
  out.set_data_file(request.data_file.v);
  if (request.replica) store(*out.mutable_replica(), *request.replica);
  out.set_changes_bytes(request.changes_bytes);
  out.set_copy_of(request.role.copy_of);
  out.set_generation(request.role.generation);
  out.set_newest(request.newest.v);
  out.set_manifest_file(request.manifest_file.v);
  out.set_label(request.label);
  out.set_overwrite(overwrite_number(request.overwrite));
  out.set_cluster_blocks(request.cluster_blocks);
  if (request.read_only) out.set_read_only(*request.read_only);
  out.set_discard(request.discard);
  out.set_hold(request.hold);
  if (request.hourly) out.mutable_schedule()->set_hourly(*request.hourly);
  if (request.daily) out.mutable_schedule()->set_daily(*request.daily);
  if (request.weekly) out.mutable_schedule()->set_weekly(*request.weekly);
  out.set_part_file(request.part.file.v);
  out.set_part_block(request.part.file_block);
  out.set_part_offset(static_cast<std::uint32_t>(request.part.offset));
  out.set_part_bytes(request.part.bytes);
  if (request.carried) {
    out.set_carried_created(request.carried->created);
    out.set_carried_hour(request.carried->scheduled_hour);
  }
  out.set_with_files(request.with_files);
  out.set_when_idle(request.when_idle);
  for (const VolumeId volume : request.group) out.add_group(volume.v);
  out.set_without_usage(request.without_usage);
  if (request.keep) out.set_keep(*request.keep);
  if (request.min_keep) out.set_min_keep(*request.min_keep);
  if (request.applied) out.mutable_applied()->Add(request.applied->begin(), request.applied->end());
  return out.SerializeAsString();
}

Result<ControlRequest> decode_control_request(std::string_view bytes) {
  ETCFS_TRY(const pb::ControlRequest in, parse_message<pb::ControlRequest>(bytes));
  if (!is_family(in.volume()) || !is_family(in.snapshot())) return Reason::kCorrupt;
  ControlRequest request{.operation = static_cast<ControlOperation>(in.operation() & ~kIfUnused),
                         .parent = Ino{in.parent()},
                         .name = in.name(),
                         .volume = VolumeId{in.volume()},
                         .snapshot = SnapshotId{in.snapshot()},
                         .temporary = in.temporary(),
                         .keep_snapshots = in.keep_snapshots(),
                         .remove_snapshots = in.remove_snapshots(),
                         .live_only = in.live_only(),
                         .with_space = in.with_space(),
                         .use_reserve = in.use_reserve(),
                         .data_file = Ino{in.data_file()},
                         .manifest_file = Ino{in.manifest_file()},
                         .label = in.label()};
  if (in.has_max_blocks()) request.max_blocks = in.max_blocks();
  if (in.has_max_inodes()) request.max_inodes = in.max_inodes();
  if (in.has_max_metadata()) request.max_metadata = in.max_metadata();
  if (in.has_replica()) {
    ETCFS_TRY(request.replica, load(in.replica()));
  }
  request.changes_bytes = in.changes_bytes();
  request.role = {in.copy_of(), in.generation()};
  request.newest = SnapshotId{in.newest()};
  if (in.has_mode()) request.mode = in.mode();
  if (in.has_uid()) request.uid = in.uid();
  if (in.has_gid()) request.gid = in.gid();
  if (in.has_read_only()) request.read_only = in.read_only();
  request.discard = in.discard();
  request.hold = in.hold();
  if (in.schedule().has_hourly()) request.hourly = in.schedule().hourly();
  if (in.schedule().has_daily()) request.daily = in.schedule().daily();
  if (in.schedule().has_weekly()) request.weekly = in.schedule().weekly();
  request.part = {Ino{in.part_file()}, in.part_block(), in.part_offset(), in.part_bytes()};
  if (in.has_carried_created()) request.carried = {in.carried_created(), in.carried_hour()};
  request.if_unused = (in.operation() & kIfUnused) != 0;
  request.with_files = in.with_files();
  request.when_idle = in.when_idle();
  for (const std::uint64_t volume : in.group()) {
    if (!is_family(volume)) return Reason::kCorrupt;
    request.group.push_back(VolumeId{volume});
  }
  request.without_usage = in.without_usage();
  if (in.has_keep()) request.keep = in.keep();
  if (in.has_min_keep()) request.min_keep = in.min_keep();
  if (in.applied_size() > 0) request.applied = load_hashes(in.applied());
  ETCFS_TRY(request.overwrite, load_overwrite(in.overwrite()));
  ETCFS_TRY(request.cluster_blocks, load_cluster_blocks(in.cluster_blocks()));
  return request;
}

std::string encode(const ControlReply& reply) {
  pb::ControlReply out;
  out.set_error(reply.error);
  out.set_filesystem(reply.filesystem);
  out.set_data(reply.data);
  out.set_features(reply.features);
  if (reply.etcd_room) out.set_etcd_room(*reply.etcd_room);
  out.set_message(reply.message);
  for (const OwnerInfo& info : reply.owners) store_owner(*out.add_owners(), info);
  for (const VolumeInfo& info : reply.volumes) {
    pb::ControlReply::VolumeInfo& item = *out.add_volumes();
    item.set_id(info.id.v);
    store(*item.mutable_record(), info.record);
    store(*item.mutable_usage(), info.usage);
    item.set_removing(info.removing);
    if (info.parent_path) item.set_parent_path(*info.parent_path);
    item.set_waiting_for(info.waiting_for);
    item.set_overwrite(overwrite_number(info.overwrite));
    if (info.root) store_root(*item.mutable_root(), *info.root);
  }
  for (const SnapshotInfo& info : reply.snapshots) {
    pb::ControlReply::SnapshotInfo& item = *out.add_snapshots();
    item.set_id(info.id.v);
    store(*item.mutable_record(), info.record);
    item.set_exclusive_blocks(info.exclusive_blocks);
    item.set_clones(info.clones);
    item.set_temporary(info.temporary);
    item.set_waiting_for(info.waiting_for);
  }
  return out.SerializeAsString();
}

Result<ControlReply> decode_control_reply(std::string_view bytes) {
  ETCFS_TRY(const pb::ControlReply in, parse_message<pb::ControlReply>(bytes));
  ControlReply reply{.error = in.error(), .message = in.message()};
  reply.filesystem = in.filesystem();
  reply.data = in.data();
  reply.features = in.features();
  if (in.has_etcd_room()) reply.etcd_room = in.etcd_room();
  for (const auto& item : in.owners()) {
    ETCFS_TRY(const OwnerInfo info, load_owner(item));
    reply.owners.push_back(info);
  }
  for (const auto& item : in.volumes()) {
    ETCFS_TRY(Volume record, load(item.record()));
    ETCFS_TRY(const Amount usage, load(item.usage()));
    reply.volumes.push_back({VolumeId{item.id()}, std::move(record), usage, item.removing()});
    if (item.has_parent_path()) reply.volumes.back().parent_path = item.parent_path();
    if (item.has_root()) reply.volumes.back().root = load_root(item.root());
    reply.volumes.back().waiting_for = item.waiting_for();
    ETCFS_TRY(reply.volumes.back().overwrite, load_overwrite(item.overwrite()));
  }
  for (const auto& item : in.snapshots()) {
    ETCFS_TRY(Snapshot record, load(item.record()));
    reply.snapshots.push_back({SnapshotId{item.id()}, std::move(record), item.exclusive_blocks(),
                               item.clones(), item.temporary(), item.waiting_for()});
  }
  return reply;
}

}  // namespace etcfs::meta
