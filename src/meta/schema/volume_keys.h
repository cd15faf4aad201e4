// Spells and parses the keys of volumes, quotas and snapshots (docs/format/volumes.md).
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "meta/schema/keys.h"
#include "meta/schema/volumes.h"

namespace etcfs::meta {

// A parsed key. The comments name the fields that each kind sets.
struct VolumeKey {
  enum class Kind {
    kVolume,           // volume
    kFamilies,         // volume, number (the first family)
    kAllowance,        // volume, node, epoch
    kUsage,            // volume, node, epoch
    kFoldedUsage,      // volume
    kRecall,           // volume
    kSnapshot,         // snapshot
    kSnapshotName,     // volume, name
    kManifestPart,     // snapshot, number
    kClone,            // snapshot, volume
    kPins,             // arena, snapshot, number (the part)
    kSnapshotCounter,  //
    kBackup,           // snapshot
    kJob,              // job, number (a volume, a snapshot, or 0)
    kAck,              // node
    kLineage,          // volume (the lineage)
    kChainMember,      // volume (the lineage), snapshot
  };
  Kind kind = Kind::kVolume;
  VolumeId volume;
  SnapshotId snapshot;
  ArenaNo arena;
  std::uint64_t number = 0;
  NodeName node;
  Epoch epoch;
  std::string name;
  JobKind job = JobKind::kCreate;
};

// Functions in the plural return the prefix of a range. Keys::all() gives that of a whole kind.
class VolumeKeys {
 public:
  explicit VolumeKeys(const Keys& keys) : prefix_(keys.prefix()) {}

  std::string volume(VolumeId id) const;
  std::string lineage(VolumeId lineage) const;
  std::string family_block(VolumeId id, Family first) const;
  std::string family_blocks(VolumeId id) const;

  std::string quota_records(VolumeId id) const;  // the next three kinds
  std::string allowance(VolumeId id, std::string_view node, Epoch epoch) const;
  std::string usage(VolumeId id, std::string_view node, Epoch epoch) const;
  std::string folded_usage(VolumeId id) const;
  std::string allowances(VolumeId id) const;
  std::string recall(VolumeId id) const;

  std::string snapshot(SnapshotId id) const;
  std::string snapshot_name(VolumeId volume, std::string_view name) const;
  std::string snapshot_names(VolumeId volume) const;
  std::string manifest_part(SnapshotId id, std::uint64_t part) const;
  std::string manifest_parts(SnapshotId id) const;
  std::string clone(SnapshotId origin, VolumeId volume) const;
  std::string clones(SnapshotId origin) const;
  std::string pin(ArenaNo arena, SnapshotId id, std::uint64_t part) const;
  std::string pins(ArenaNo arena) const;
  std::string chain(VolumeId lineage) const;  // the prefix of its members
  std::string chain_member(VolumeId lineage, SnapshotId id) const;
  std::string snapshot_counter() const;
  std::string backup(SnapshotId id) const;

  std::string job(JobKind kind, Family number) const;
  std::string jobs(JobKind kind) const;
  std::string intent() const { return job(JobKind::kCreate, {}); }
  std::string ack(std::string_view node) const;

  // Empty for a key of another kind, or a malformed one.
  std::optional<VolumeKey> parse(std::string_view key) const;

 private:
  std::string numbered(std::string_view kind, Family number) const;

  std::string prefix_;
};

}  // namespace etcfs::meta
