// The encoding of volumes.h and control.h.
#include "meta/schema/volumes.h"

#include "meta/schema/bitmap.h"
#include "meta/schema/control.h"
#include "meta/schema/keys.h"
#include "meta/schema/overwrite.h"
#include "volumes.pb.h"

namespace etcfs::meta {
namespace {

template <class Message>
Result<Message> parse(std::string_view bytes) {
  Message message;
  if (bytes.size() > INT32_MAX ||
      !message.ParseFromArray(bytes.data(), static_cast<int>(bytes.size())))
    return Reason::kCorrupt;
  return message;
}

bool is_family(std::uint64_t number) { return number <= kFirstSnapshot.v; }

void store(pb::Amount& out, Amount amount) {
  out.set_blocks(amount.blocks);
  out.set_inodes(amount.inodes);
  out.set_metadata(amount.metadata);
}

// The bound keeps the sum of many amounts from overflowing.
Result<Amount> load(const pb::Amount& in, std::int64_t least = -2 * kMaxLimit) {
  for (const std::int64_t value : {in.blocks(), in.inodes(), in.metadata()})
    if (value < least || value > 2 * kMaxLimit) return Reason::kCorrupt;
  return Amount{in.blocks(), in.inodes(), in.metadata()};
}

Result<MetadataLimit> load_metadata_limit(std::uint32_t value) {
  if (value > static_cast<std::uint32_t>(MetadataLimit::kFixed)) return Reason::kCorrupt;
  return static_cast<MetadataLimit>(value);
}

std::uint32_t overwrite_number(std::optional<Overwrite> mode) {
  return mode ? static_cast<std::uint32_t>(*mode) : 0;
}

Result<std::uint32_t> load_cluster_blocks(std::uint32_t blocks) {
  if (blocks != 0 && !is_cluster_size(blocks)) return Reason::kCorrupt;
  return blocks;
}

Result<std::optional<Overwrite>> load_overwrite(std::uint32_t number) {
  if (number > static_cast<std::uint32_t>(Overwrite::kRedirect)) return Reason::kCorrupt;
  return number == 0 ? std::nullopt : std::optional(static_cast<Overwrite>(number));
}

void store(pb::ReplicaMark& out, const ReplicaMark& mark) {
  out.set_link(mark.link);
  out.set_id(mark.id);
  out.set_state(static_cast<std::uint32_t>(mark.state));
  out.set_taken(mark.taken);
  out.set_generation(mark.generation);
  out.set_peer(mark.peer);
}

Result<ReplicaMark> load(const pb::ReplicaMark& in) {
  if (in.link() == 0 || in.state() == 0 ||
      in.state() > static_cast<std::uint32_t>(ReplicaState::kReceived))
    return Reason::kCorrupt;
  return ReplicaMark{in.link(),  in.id(),         static_cast<ReplicaState>(in.state()),
                     in.taken(), in.generation(), in.peer()};
}

void store(pb::Schedule& out, Schedule schedule) {
  out.set_hourly(schedule.hourly);
  out.set_daily(schedule.daily);
  out.set_weekly(schedule.weekly);
}

Schedule load(const pb::Schedule& in) { return {in.hourly(), in.daily(), in.weekly()}; }

SettingHashes load_hashes(const google::protobuf::RepeatedField<std::uint64_t>& in) {
  SettingHashes hashes{};
  std::copy_n(in.begin(), std::min<std::size_t>(in.size(), hashes.size()), hashes.begin());
  return hashes;
}

void store(pb::CopySettings& out, const CopySettings& copy) {
  out.set_keep(copy.keep);
  out.set_min_keep(copy.min_keep);
  out.set_max_blocks(copy.max_blocks);
  for (const std::uint64_t hash : copy.applied) out.add_applied(hash);
}

void store(pb::Volume& out, const Volume& volume) {
  out.set_name(volume.name);
  out.set_parent(volume.parent.v);
  store(*out.mutable_limit(), volume.limit);
  out.set_origin(volume.origin.v);
  out.set_created(volume.created);
  out.set_label(volume.label);
  out.set_copy_of(volume.replica.copy_of);
  out.set_generation(volume.replica.generation);
  out.set_metadata_limit(static_cast<std::uint32_t>(volume.metadata_limit));
  out.set_overwrite(overwrite_number(volume.overwrite));
  out.set_cluster_blocks(volume.cluster_blocks);
  out.set_lineage(volume.lineage.v);
  out.set_read_only(volume.read_only);
  out.set_replaced(volume.replaced);
  for (const std::string& tag : volume.holds) out.add_holds(tag);
  if (volume.schedule.active()) store(*out.mutable_schedule(), volume.schedule);
  if (volume.paused_schedule.active())
    store(*out.mutable_paused_schedule(), volume.paused_schedule);
  if (volume.copy != CopySettings{}) store(*out.mutable_copy(), volume.copy);
}

Result<Volume> load(const pb::Volume& in) {
  if (in.name().empty() || !is_family(in.origin()) || !is_family(in.lineage()))
    return Reason::kCorrupt;
  ETCFS_TRY(const Amount limit, load(in.limit(), 0));
  ETCFS_TRY(const MetadataLimit kind, load_metadata_limit(in.metadata_limit()));
  ETCFS_TRY(const auto overwrite, load_overwrite(in.overwrite()));
  Volume volume{in.name(),    Ino{in.parent()}, limit, SnapshotId{in.origin()},
                in.created(), in.label(),       kind,  overwrite};
  volume.replica = {in.copy_of(), in.generation()};
  volume.lineage = VolumeId{in.lineage()};
  volume.read_only = in.read_only();
  volume.replaced = in.replaced();
  ETCFS_TRY(volume.cluster_blocks, load_cluster_blocks(in.cluster_blocks()));
  volume.holds.insert(in.holds().begin(), in.holds().end());
  volume.schedule = load(in.schedule());
  volume.paused_schedule = load(in.paused_schedule());
  const pb::CopySettings& copy = in.copy();
  volume.copy = {copy.keep(), copy.min_keep(), copy.max_blocks(), load_hashes(copy.applied())};
  return volume;
}

void store(pb::Snapshot& out, const Snapshot& snapshot) {
  out.set_name(snapshot.name);
  out.set_volume(snapshot.volume.v);
  out.set_created(snapshot.created);
  out.set_families(snapshot.families);
  out.set_manifest_bytes(snapshot.manifest_bytes);
  store(*out.mutable_usage(), snapshot.usage);
  store(*out.mutable_limit(), snapshot.limit);
  out.set_token_hash(snapshot.token_hash);
  out.set_removed(snapshot.removed);
  out.set_label(snapshot.label);
  if (snapshot.replica) store(*out.mutable_replica(), *snapshot.replica);
  for (const std::string& tag : snapshot.holds) out.add_holds(tag);
  out.set_scheduled_hour(snapshot.scheduled_hour);
  out.set_numbering(snapshot.numbering);
  if (const std::optional<OriginPass>& pass = snapshot.last_pass) {
    out.mutable_last_pass()->set_kept_blocks(pass->kept_blocks);
    out.mutable_last_pass()->set_ended(pass->ended);
    out.mutable_last_pass()->set_pause_seconds(pass->pause_seconds);
    out.mutable_last_pass()->set_complete(pass->complete);
  }
  out.set_metadata_limit(static_cast<std::uint32_t>(snapshot.metadata_limit));
}

Result<Snapshot> load(const pb::Snapshot& in) {
  if (in.name().empty() || !is_family(in.volume()) || !is_family(in.families()))
    return Reason::kCorrupt;
  ETCFS_TRY(const Amount usage, load(in.usage(), 0));
  ETCFS_TRY(const Amount limit, load(in.limit(), 0));
  ETCFS_TRY(const MetadataLimit kind, load_metadata_limit(in.metadata_limit()));
  Snapshot snapshot{in.name(),
                    VolumeId{in.volume()},
                    in.created(),
                    in.families(),
                    in.manifest_bytes(),
                    usage,
                    limit,
                    in.token_hash(),
                    in.removed(),
                    in.label(),
                    kind};
  if (in.has_replica()) {
    ETCFS_TRY(snapshot.replica, load(in.replica()));
  }
  snapshot.holds.insert(in.holds().begin(), in.holds().end());
  snapshot.scheduled_hour = in.scheduled_hour();
  snapshot.numbering = in.numbering();
  if (const pb::OriginPass& pass = in.last_pass(); in.has_last_pass())
    snapshot.last_pass = {pass.kept_blocks(), pass.ended(), pass.pause_seconds(), pass.complete()};
  return snapshot;
}

void store(pb::ControlReply::OwnerInfo& out, const OwnerInfo& info) {
  out.set_group(info.owner.kind == Owner::Kind::kGroup);
  out.set_id(info.owner.id);
  store(*out.mutable_usage(), info.usage);
  store(*out.mutable_limit(), info.limit);
}

Result<OwnerInfo> load(const pb::ControlReply::OwnerInfo& in) {
  ETCFS_TRY(const Amount usage, load(in.usage()));
  ETCFS_TRY(const Amount limit, load(in.limit(), 0));
  return OwnerInfo{{in.group() ? Owner::Kind::kGroup : Owner::Kind::kUser, in.id()}, usage, limit};
}

template <class Message, class Record>
std::string encode_as(const Record& record) {
  Message message;
  store(message, record);
  return message.SerializeAsString();
}

template <class Message>
auto decode_as(std::string_view bytes) -> decltype(load(Message())) {
  ETCFS_TRY(const Message message, parse<Message>(bytes));
  return load(message);
}

std::string bitmap_of(std::span<const DeviceRange> ranges) {
  std::string bits((ranges.back().end() + 7) / 8, '\0');
  for (const DeviceRange range : ranges)
    for (std::uint64_t b = range.block; b < range.end(); ++b)
      bits[b / 8] = static_cast<char>(bits[b / 8] | 1 << b % 8);
  return bits;
}

}  // namespace

std::string encode(Amount amount) { return encode_as<pb::Amount>(amount); }
std::string encode(const Volume& volume) { return encode_as<pb::Volume>(volume); }
std::string encode(const Snapshot& snapshot) { return encode_as<pb::Snapshot>(snapshot); }
Result<Amount> decode_amount(std::string_view bytes) { return decode_as<pb::Amount>(bytes); }
Result<Volume> decode_volume(std::string_view bytes) { return decode_as<pb::Volume>(bytes); }
Result<Snapshot> decode_snapshot(std::string_view bytes) { return decode_as<pb::Snapshot>(bytes); }

std::string encode(const Allowance& allowance) {
  pb::Allowance message;
  message.set_blocks(allowance.ceiling.blocks);
  message.set_inodes(allowance.ceiling.inodes);
  message.set_metadata(allowance.ceiling.metadata);
  store(*message.mutable_loosened(), allowance.loosened);
  message.set_overwrite(overwrite_number(allowance.overwrite));
  return message.SerializeAsString();
}

Result<Allowance> decode_allowance(std::string_view bytes) {
  ETCFS_TRY(const Amount ceiling, decode_amount(bytes));
  ETCFS_TRY(const pb::Allowance in, parse<pb::Allowance>(bytes));
  ETCFS_TRY(const Amount loosened, load(in.loosened(), 0));
  ETCFS_TRY(const auto overwrite, load_overwrite(in.overwrite()));
  return Allowance{ceiling, loosened, overwrite};
}

std::string encode(const Job& job) {
  pb::Job message;
  message.set_owner(job.owner);
  message.set_owner_epoch(job.owner_epoch.v);
  message.set_snapshot(job.snapshot.v);
  message.set_reading(job.reading);
  message.set_families(job.families);
  message.set_since(job.since.v);
  if (job.arenas) {
    pb::ArenaSet& arenas = *message.mutable_arenas();
    for (std::uint32_t previous = 0; const ArenaNo n : *job.arenas)
      arenas.add_distances(n.v - std::exchange(previous, n.v));
  }
  if (job.volume) message.set_volume(job.volume->v);
  message.set_with_snapshots(job.with_snapshots);
  message.set_owners(static_cast<std::uint32_t>(job.owners));
  message.set_read_only(job.read_only);
  message.set_replaced(job.replaced);
  message.set_partial(job.partial);
  for (const NodeName& node : job.adopters) message.add_adopters(node);
  return message.SerializeAsString();
}

Result<Job> decode_job(std::string_view bytes) {
  ETCFS_TRY(const pb::Job in, parse<pb::Job>(bytes));
  if (!valid_node_name(in.owner()) || !is_family(in.snapshot()) || !is_family(in.families()))
    return Reason::kCorrupt;
  if (in.owners() > static_cast<std::uint32_t>(OwnerCounting::kStop)) return Reason::kCorrupt;
  std::optional<std::set<ArenaNo>> arenas;
  if (in.has_arenas()) {
    arenas.emplace();
    for (std::uint32_t n = 0; const std::uint32_t distance : in.arenas().distances())
      arenas->insert(arenas->end(), ArenaNo{n += distance});
  }
  return Job{in.owner(),
             Epoch{in.owner_epoch()},
             SnapshotId{in.snapshot()},
             in.reading(),
             in.families(),
             Revision{in.since()},
             in.has_volume() ? std::optional(VolumeId{in.volume()}) : std::nullopt,
             in.with_snapshots(),
             static_cast<OwnerCounting>(in.owners()),
             in.read_only(),
             in.replaced(),
             std::move(arenas),
             in.partial(),
             {in.adopters().begin(), in.adopters().end()}};
}

std::string encode(const JobAck& ack) {
  pb::JobAck message;
  message.set_epoch(ack.epoch.v);
  message.set_revision(ack.revision.v);
  return message.SerializeAsString();
}

Result<JobAck> decode_job_ack(std::string_view bytes) {
  ETCFS_TRY(const pb::JobAck in, parse<pb::JobAck>(bytes));
  return JobAck{Epoch{in.epoch()}, Revision{in.revision()}};
}

std::string encode(VolumeFamilies families) {
  pb::VolumeFamilies message;
  message.set_count(families.count);
  message.set_spare(families.spare);
  return message.SerializeAsString();
}

Result<VolumeFamilies> decode_volume_families(std::string_view bytes) {
  ETCFS_TRY(const pb::VolumeFamilies in, parse<pb::VolumeFamilies>(bytes));
  if (!is_family(in.count()) || in.spare() >= in.count()) return Reason::kCorrupt;
  return VolumeFamilies{in.count(), in.spare()};
}

std::string encode_number(std::uint64_t value) {
  pb::Number message;
  message.set_value(value);
  return message.SerializeAsString();
}

Result<std::uint64_t> decode_number(std::string_view bytes) {
  ETCFS_TRY(const pb::Number in, parse<pb::Number>(bytes));
  if (!is_family(in.value())) return Reason::kCorrupt;
  return in.value();
}

std::string encode_pins(std::span<const DeviceRange> ranges) {
  ETCFS_ASSERT(!ranges.empty() && ranges.back().end() <= kPinPartBlocks);
  pb::Pins message;
  std::uint64_t end = 0;
  for (const DeviceRange range : ranges) {
    message.add_runs(static_cast<std::uint32_t>(range.block - end));
    message.add_runs(static_cast<std::uint32_t>(range.blocks));
    end = range.end();
  }
  if (message.ByteSizeLong() > end / 8 + 8) {
    message.clear_runs();
    message.set_bits(bitmap_of(ranges));
  }
  return message.SerializeAsString();
}

Result<std::vector<DeviceRange>> decode_pins(std::string_view bytes, std::uint64_t first_block) {
  ETCFS_TRY(const pb::Pins in, parse<pb::Pins>(bytes));
  const std::string& bits = in.bits();
  if (in.runs().empty() == bits.empty() || in.runs_size() % 2 != 0) return Reason::kCorrupt;
  std::vector<DeviceRange> ranges;
  std::uint64_t end = first_block;
  for (int i = 0; i < in.runs_size(); i += 2) {
    if (in.runs(i + 1) == 0) return Reason::kCorrupt;
    ranges.push_back({end + in.runs(i), in.runs(i + 1)});
    end = ranges.back().end();
  }
  append_runs(bits, first_block, ranges);
  if (ranges.empty() || ranges.back().end() > first_block + kPinPartBlocks) return Reason::kCorrupt;
  return ranges;
}

// --- Control requests

std::string encode(const ControlRequest& request) {
  pb::ControlRequest out;
  out.set_operation(static_cast<std::uint32_t>(request.operation));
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
  out.set_without_usage(request.without_usage);
  if (request.keep) out.set_keep(*request.keep);
  if (request.min_keep) out.set_min_keep(*request.min_keep);
  if (request.applied) out.mutable_applied()->Add(request.applied->begin(), request.applied->end());
  return out.SerializeAsString();
}

Result<ControlRequest> decode_control_request(std::string_view bytes) {
  ETCFS_TRY(const pb::ControlRequest in, parse<pb::ControlRequest>(bytes));
  if (!is_family(in.volume()) || !is_family(in.snapshot())) return Reason::kCorrupt;
  ControlRequest request{.operation = static_cast<ControlOperation>(in.operation()),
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
  out.set_features(reply.features);
  if (reply.etcd_room) out.set_etcd_room(*reply.etcd_room);
  out.set_message(reply.message);
  for (const OwnerInfo& info : reply.owners) store(*out.add_owners(), info);
  for (const VolumeInfo& info : reply.volumes) {
    pb::ControlReply::VolumeInfo& item = *out.add_volumes();
    item.set_id(info.id.v);
    store(*item.mutable_record(), info.record);
    store(*item.mutable_usage(), info.usage);
    item.set_removing(info.removing);
    if (info.parent_path) item.set_parent_path(*info.parent_path);
    item.set_waiting_for(info.waiting_for);
    item.set_overwrite(overwrite_number(info.overwrite));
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
  ETCFS_TRY(const pb::ControlReply in, parse<pb::ControlReply>(bytes));
  ControlReply reply{.error = in.error(), .message = in.message()};
  reply.filesystem = in.filesystem();
  reply.features = in.features();
  if (in.has_etcd_room()) reply.etcd_room = in.etcd_room();
  for (const auto& item : in.owners()) {
    ETCFS_TRY(const OwnerInfo info, load(item));
    reply.owners.push_back(info);
  }
  for (const auto& item : in.volumes()) {
    ETCFS_TRY(Volume record, load(item.record()));
    ETCFS_TRY(const Amount usage, load(item.usage()));
    reply.volumes.push_back({VolumeId{item.id()}, std::move(record), usage, item.removing()});
    if (item.has_parent_path()) reply.volumes.back().parent_path = item.parent_path();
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
