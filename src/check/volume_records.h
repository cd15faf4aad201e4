// The records of volumes, quotas and snapshots in an image (docs/format/volumes.md).
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "block/block_set.h"
#include "meta/schema/volume_keys.h"
#include "volume/pin_chains.h"

namespace etcfs::check {

struct FamilyBlock {  // a vfam/ record
  VolumeId volume;
  Family end;
  std::uint64_t spare = 0;
};
struct QuotaRecord {
  meta::VolumeKey key;
  meta::Amount amount;
};
struct PinRecord {
  meta::VolumeKey key;
  std::string value;  // stays encoded, because many snapshots may pin the same blocks
};

struct VolumeRecords {
  std::map<VolumeId, meta::Volume> volumes;
  std::map<VolumeId, VolumeId> lineages;             // the volume in which each one continues
  std::multimap<Family, FamilyBlock> family_blocks;  // by their first family
  std::map<VolumeId, std::vector<QuotaRecord>> quotas;

  SnapshotId next_snapshot = meta::kFirstSnapshot;
  std::map<SnapshotId, meta::Snapshot> snapshots;
  std::map<std::pair<VolumeId, std::string>, SnapshotId> snapshot_names;
  std::map<SnapshotId, std::map<std::uint64_t, std::vector<meta::DeviceRange>>> manifests;
  std::map<SnapshotId, std::vector<PinRecord>> pins;
  volume::PinChains chains;
  std::set<std::pair<SnapshotId, VolumeId>> clones;
  std::set<SnapshotId> backups;

  std::map<std::pair<meta::JobKind, Family>, meta::Job> jobs;
  // The first family and the end of each valid load job. The image omits these families.
  std::map<VolumeId, Family> loading;

  VolumeId owner_of(Family family) const;  // according to vfam/
  // The first family of the range that still offers this one to the nodes, if there is any.
  std::optional<Family> range_with_spare(Family family) const;
  bool is_loading(Family family) const;
  const meta::Job* job(meta::JobKind kind, Family number = {}) const;
  // Whether this is the root of a removed volume, which has no entry.
  bool is_reclaimed_root(Ino ino) const;
  bool has_clones(SnapshotId id) const;
  // Whether a record, the intent or a release job accounts for the snapshot's pins and manifest.
  bool may_hold_blocks(SnapshotId id) const;
  // The token block and then the manifest, in order.
  std::vector<meta::DeviceRange> manifest_blocks(SnapshotId id) const;
};

struct Image;

// Part of Image::add(). Returns false if the key is of another kind.
bool add_volume_record(Image& image, const std::string& key, const std::string& value);

// The blocks that a snapshot pins, given its chain. Records that do not decode count as absent.
block::BlockSet pinned_blocks(const VolumeRecords& records, SnapshotId id,
                              const meta::Super& super);

std::string key_of(const meta::VolumeKeys& keys, const QuotaRecord& record);
std::string key_of(const meta::VolumeKeys& keys, const PinRecord& record);

// kCorrupt if the record does not decode, or names blocks outside its arena or the device.
Result<std::vector<meta::DeviceRange>> pinned_by(const PinRecord& record, const meta::Super& super);

}  // namespace etcfs::check
