#include "check/volume_records.h"

#include "check/image.h"
#include "meta/schema/features.h"
#include "volume/pins.h"

namespace etcfs::check {
namespace {

using meta::JobKind;
using Kind = meta::VolumeKey::Kind;

// A damaged job must not hide files that are in use.
bool can_be_loading(const Image& image, VolumeId volume, Family end) {
  if (volume <= kRootFamily || end <= volume || end > meta::kFirstViewFamily) return false;
  const auto inside = [&](Ino ino) { return volume <= ino.family() && ino.family() < end; };
  for (auto it = image.inodes.from(volume); it != image.inodes.from(end); ++it)
    if ((*it).second.volume != volume) return false;
  for (const auto& [directory, list] : image.entries) {
    if (inside(directory)) continue;
    for (const Entry& entry : list)
      if (inside(entry.dirent.ino)) return false;
  }
  return true;
}

// The keys d/ and i/ sort before job/, and Image::add() skips the x/ keys, which follow.
void omit_loading_volume(Image& image, VolumeId volume, Family end) {
  if (!can_be_loading(image, volume, end)) return;
  image.volume_records.loading[volume] = end;
  image.inodes.erase(volume, end);
  auto list = image.entries.lower_bound(Ino(volume, 0));
  for (; list != image.entries.end() && list->first.family() < end;
       list = image.entries.erase(list))
    image.entry_count -= list->second.size();
}

Result<void> add_job(Image& image, const meta::VolumeKey& key, const std::string& value) {
  ETCFS_TRY(const meta::Job job, meta::decode_job(value));
  image.volume_records.jobs[{key.job, Family{key.number}}] = job;
  if (key.job == JobKind::kLoad)
    omit_loading_volume(image, VolumeId{key.number}, Family{key.number + job.families});
  return {};
}

Result<void> add_families(Image& image, const meta::VolumeKey& key, const std::string& value) {
  ETCFS_TRY(const meta::VolumeFamilies families, meta::decode_volume_families(value));
  const Family end{key.number + families.count};
  if (end > meta::kFirstViewFamily) return Reason::kCorrupt;
  if (families.spare > 0) image.features_used |= meta::kFeatureMetadataQuota;
  image.volume_records.family_blocks.insert(
      {Family{key.number}, {key.volume, end, families.spare}});
  return {};
}

Result<void> add_quota(VolumeRecords& records, const meta::VolumeKey& key,
                       const std::string& value) {
  if (key.kind == Kind::kAllowance) ETCFS_CHECK(meta::decode_allowance(value));
  ETCFS_TRY(const meta::Amount amount, meta::decode_amount(value));
  records.quotas[key.volume].push_back({key, amount});
  return {};
}

std::uint64_t features_of(const meta::Volume& volume) {
  std::uint64_t bits = 0;
  if (volume.metadata_limit != meta::MetadataLimit::kUncounted) bits |= meta::kFeatureMetadataQuota;
  if (volume.replica != meta::ReplicaRole{}) bits |= meta::kFeatureReplication;
  if (volume.overwrite) bits |= meta::kFeatureVolumeOverwrite;
  if (volume.cluster_blocks != 0) bits |= meta::kFeatureClusters;
  if (!volume.holds.empty() || volume.schedule.active()) bits |= meta::kFeatureRetention;
  if (volume.lineage != VolumeId{} || volume.read_only || volume.replaced)
    bits |= meta::kFeatureVolumeChanges;
  return bits;
}

std::uint64_t features_of(const meta::Snapshot& snapshot) {
  std::uint64_t bits = 0;
  if (snapshot.replica) bits |= meta::kFeatureReplication;
  if (snapshot.last_pass) bits |= meta::kFeatureAdoption;
  if (!snapshot.holds.empty() || snapshot.scheduled_hour != 0) bits |= meta::kFeatureRetention;
  if (snapshot.carried) bits |= meta::kFeatureCopySettings;
  return bits;
}

Result<void> add_record(Image& image, const meta::VolumeKey& key, const std::string& value) {
  VolumeRecords& records = image.volume_records;
  const bool is_marker = key.kind == Kind::kRecall || key.kind == Kind::kClone;
  switch (key.kind) {
    case Kind::kVolume: {
      ETCFS_TRY(meta::Volume volume, meta::decode_volume(value));
      image.features_used |= features_of(volume);
      records.volumes[key.volume] = std::move(volume);
      break;
    }
    case Kind::kLineage: {
      ETCFS_TRY(const std::uint64_t id, meta::decode_number(value));
      records.lineages[key.volume] = VolumeId{id};
      break;
    }
    case Kind::kFamilies:
      return add_families(image, key, value);
    case Kind::kAllowance:
    case Kind::kUsage:
    case Kind::kFoldedUsage:
      return add_quota(records, key, value);
    case Kind::kSnapshotCounter: {
      ETCFS_TRY(const std::uint64_t next, meta::decode_number(value));
      if (next < meta::kFirstViewFamily.v) return Reason::kCorrupt;
      records.next_snapshot.v = next;
      break;
    }
    case Kind::kSnapshot: {
      ETCFS_TRY(meta::Snapshot snapshot, meta::decode_snapshot(value));
      image.features_used |= features_of(snapshot);
      records.snapshots[key.snapshot] = std::move(snapshot);
      break;
    }
    case Kind::kSnapshotName: {
      ETCFS_TRY(const std::uint64_t id, meta::decode_number(value));
      records.snapshot_names[{key.volume, key.name}] = SnapshotId{id};
      break;
    }
    case Kind::kManifestPart: {
      ETCFS_TRY(auto ranges, meta::decode_freed(value));
      records.manifests[key.snapshot][key.number] = std::move(ranges);
      break;
    }
    case Kind::kPins:
      records.pins[key.snapshot].push_back({key, value});
      break;
    case Kind::kChainMember:
      if (!value.empty() || !records.chains.add(key.volume, key.snapshot)) return Reason::kCorrupt;
      image.features_used |= meta::kFeatureRetention;
      break;
    case Kind::kClone:
      records.clones.insert({key.snapshot, key.volume});
      break;
    case Kind::kBackup:
      ETCFS_CHECK(meta::decode_number(value));
      records.backups.insert(key.snapshot);
      break;
    case Kind::kJob:
      return add_job(image, key, value);
    case Kind::kAck:
      ETCFS_CHECK(meta::decode_job_ack(value));
      break;
    case Kind::kRecall:
      break;
  }
  return is_marker && !value.empty() ? Result<void>(Reason::kCorrupt) : Result<void>();
}

}  // namespace

bool add_volume_record(Image& image, const std::string& key, const std::string& value) {
  const std::optional<meta::VolumeKey> parsed = meta::VolumeKeys(image.keys).parse(key);
  if (!parsed) return false;
  if (parsed->kind != Kind::kAck && parsed->kind != Kind::kRecall &&
      parsed->kind != Kind::kSnapshotCounter)
    image.features_used |= meta::kFeatureVolumes;
  if (!add_record(image, *parsed, value)) image.add_undecodable(key, value);
  return true;
}

VolumeId VolumeRecords::owner_of(Family family) const {
  auto block = family_blocks.upper_bound(family);
  if (block == family_blocks.begin() || (--block)->second.end <= family) return {};
  return block->second.volume;
}

std::optional<Family> VolumeRecords::range_with_spare(Family family) const {
  if (owner_of(family) == VolumeId{}) return std::nullopt;
  const auto& [first, block] = *std::prev(family_blocks.upper_bound(family));
  return family.v + block.spare >= block.end.v ? std::optional(first) : std::nullopt;
}

bool VolumeRecords::is_loading(Family family) const {
  const auto after = loading.upper_bound(family);
  return after != loading.begin() && family < std::prev(after)->second;
}

const meta::Job* VolumeRecords::job(JobKind kind, Family number) const {
  const auto found = jobs.find({kind, number});
  return found == jobs.end() ? nullptr : &found->second;
}

bool VolumeRecords::is_reclaimed_root(Ino ino) const {
  return ino.is_directory() && ino != kRootIno && job(JobKind::kReclaim, ino.family()) != nullptr;
}

bool VolumeRecords::has_clones(SnapshotId id) const {
  const auto clone = clones.lower_bound({id, VolumeId{}});
  return clone != clones.end() && clone->first == id;
}

bool VolumeRecords::may_hold_blocks(SnapshotId id) const {
  const meta::Job* const intent = job(JobKind::kCreate);
  return snapshots.contains(id) || (intent != nullptr && intent->snapshot == id) ||
         job(JobKind::kRelease, id) != nullptr;
}

std::vector<meta::DeviceRange> VolumeRecords::manifest_blocks(SnapshotId id) const {
  std::vector<meta::DeviceRange> all;
  if (const auto parts = manifests.find(id); parts != manifests.end())
    for (const auto& [part, ranges] : parts->second)
      all.insert(all.end(), ranges.begin(), ranges.end());
  return all;
}

block::BlockSet pinned_blocks(const VolumeRecords& records, SnapshotId id,
                              const meta::Super& super) {
  std::map<std::pair<ArenaNo, std::uint64_t>, std::vector<meta::DeviceRange>> parts;
  for (const SnapshotId source : records.chains.sources(id)) {
    const auto pins = records.pins.find(source);
    if (pins == records.pins.end()) continue;
    for (const PinRecord& record : pins->second) {
      auto& part = parts[{record.key.arena, record.key.number}];
      part = volume::toggled(part, pinned_by(record, super).value_or({}));
    }
  }
  block::BlockSet blocks;
  for (const auto& [part, ranges] : parts)
    for (const meta::DeviceRange range : ranges) blocks.add(range);
  return blocks;
}

std::string key_of(const meta::VolumeKeys& keys, const QuotaRecord& record) {
  const meta::VolumeKey& key = record.key;
  if (key.kind == Kind::kFoldedUsage) return keys.folded_usage(key.volume);
  return key.kind == Kind::kUsage ? keys.usage(key.volume, key.node, key.epoch)
                                  : keys.allowance(key.volume, key.node, key.epoch);
}

std::string key_of(const meta::VolumeKeys& keys, const PinRecord& record) {
  return keys.pin(record.key.arena, record.key.snapshot, record.key.number);
}

Result<std::vector<meta::DeviceRange>> pinned_by(const PinRecord& record,
                                                 const meta::Super& super) {
  if (record.key.arena.v >= super.arenas()) return Reason::kCorrupt;
  ETCFS_TRY(auto ranges, volume::pinned_blocks(record.key, record.value, super.arena_blocks));
  if (ranges.front().block == 0 || ranges.back().end() > super.device_blocks)
    return Reason::kCorrupt;
  return ranges;
}

}  // namespace etcfs::check
