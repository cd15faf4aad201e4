// Converts the records that both etcd's values and control messages contain.
#pragma once

#include <algorithm>

#include "meta/schema/keys.h"
#include "meta/schema/overwrite.h"
#include "meta/schema/volumes.h"
#include "volumes.pb.h"

namespace etcfs::meta {

template <class Message>
Result<Message> parse_message(std::string_view bytes) {
  Message message;
  if (bytes.size() > INT32_MAX ||
      !message.ParseFromArray(bytes.data(), static_cast<int>(bytes.size())))
    return Reason::kCorrupt;
  return message;
}

inline bool is_family(std::uint64_t number) { return number <= kFirstSnapshot.v; }

inline void store(pb::Amount& out, Amount amount) {
  out.set_blocks(amount.blocks);
  out.set_inodes(amount.inodes);
  out.set_metadata(amount.metadata);
}

// The bound keeps the sum of many amounts from overflowing.
inline Result<Amount> load(const pb::Amount& in, std::int64_t least = -2 * kMaxLimit) {
  for (const std::int64_t value : {in.blocks(), in.inodes(), in.metadata()})
    if (value < least || value > 2 * kMaxLimit) return Reason::kCorrupt;
  return Amount{in.blocks(), in.inodes(), in.metadata()};
}

inline Result<MetadataLimit> load_metadata_limit(std::uint32_t value) {
  if (value > static_cast<std::uint32_t>(MetadataLimit::kFixed)) return Reason::kCorrupt;
  return static_cast<MetadataLimit>(value);
}

inline std::uint32_t overwrite_number(std::optional<Overwrite> mode) {
  return mode ? static_cast<std::uint32_t>(*mode) : 0;
}

inline Result<std::uint32_t> load_cluster_blocks(std::uint32_t blocks) {
  if (blocks != 0 && !is_cluster_size(blocks)) return Reason::kCorrupt;
  return blocks;
}

inline Result<std::optional<Overwrite>> load_overwrite(std::uint32_t number) {
  if (number > static_cast<std::uint32_t>(Overwrite::kRedirect)) return Reason::kCorrupt;
  return number == 0 ? std::nullopt : std::optional(static_cast<Overwrite>(number));
}

inline void store(pb::ReplicaMark& out, const ReplicaMark& mark) {
  out.set_link(mark.link);
  out.set_id(mark.id);
  out.set_state(static_cast<std::uint32_t>(mark.state));
  out.set_taken(mark.taken);
  out.set_generation(mark.generation);
  out.set_peer(mark.peer);
  out.set_peer_name(mark.peer_name);
}

inline Result<ReplicaMark> load(const pb::ReplicaMark& in) {
  if (in.link() == 0 || in.state() == 0 ||
      in.state() > static_cast<std::uint32_t>(ReplicaState::kReceived))
    return Reason::kCorrupt;
  return ReplicaMark{in.link(),     in.id(),         static_cast<ReplicaState>(in.state()),
                     in.taken(),    in.generation(), in.peer(),
                     in.peer_name()};
}

inline void store(pb::Schedule& out, Schedule schedule) {
  out.set_hourly(schedule.hourly);
  out.set_daily(schedule.daily);
  out.set_weekly(schedule.weekly);
}

inline Schedule load(const pb::Schedule& in) { return {in.hourly(), in.daily(), in.weekly()}; }

inline SettingHashes load_hashes(const google::protobuf::RepeatedField<std::uint64_t>& in) {
  SettingHashes hashes{};
  std::copy_n(in.begin(), std::min<std::size_t>(in.size(), hashes.size()), hashes.begin());
  return hashes;
}

inline void store(pb::CopySettings& out, const CopySettings& copy) {
  out.set_keep(copy.keep);
  out.set_min_keep(copy.min_keep);
  out.set_max_blocks(copy.max_blocks);
  for (const std::uint64_t hash : copy.applied) out.add_applied(hash);
}

inline void store(pb::Volume& out, const Volume& volume) {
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

inline Result<Volume> load(const pb::Volume& in) {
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

inline void store(pb::Snapshot& out, const Snapshot& snapshot) {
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
  out.set_carried(snapshot.carried);
  if (const std::optional<OriginPass>& pass = snapshot.last_pass) {
    out.mutable_last_pass()->set_kept_blocks(pass->kept_blocks);
    out.mutable_last_pass()->set_ended(pass->ended);
    out.mutable_last_pass()->set_pause_seconds(pass->pause_seconds);
    out.mutable_last_pass()->set_complete(pass->complete);
  }
  out.set_metadata_limit(static_cast<std::uint32_t>(snapshot.metadata_limit));
}

inline Result<Snapshot> load(const pb::Snapshot& in) {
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
  snapshot.carried = in.carried();
  if (const pb::OriginPass& pass = in.last_pass(); in.has_last_pass())
    snapshot.last_pass = {pass.kept_blocks(), pass.ended(), pass.pause_seconds(), pass.complete()};
  return snapshot;
}

}  // namespace etcfs::meta
