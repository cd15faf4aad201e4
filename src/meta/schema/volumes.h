// The records of volumes, quotas and snapshots (proto/volumes.proto, docs/format/volumes.md).
// Each decode function returns kCorrupt for bytes that are not such a record.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "meta/schema/records.h"
#include "meta/schema/replica.h"
#include "meta/schema/retention.h"

namespace etcfs::meta {

// The directory in a volume's root that lists its snapshots.
inline constexpr std::string_view kSnapshotsName = ".snapshots";
// The directory in the filesystem's root that lists the backups' snapshots, unless a file has the
// name.
inline constexpr std::string_view kBackupsName = ".etcfs-backups";

// Families from here on belong to snapshots. The lowest ones number the `.snapshots` directories.
inline constexpr Family kFirstViewFamily{std::uint64_t{1} << 38};
inline bool in_snapshots(Ino ino) { return ino.family() >= kFirstViewFamily; }
// Snapshot numbers descend from the first to the last.
inline constexpr SnapshotId kFirstSnapshot{(std::uint64_t{1} << 39) - 1};
inline constexpr SnapshotId kLastSnapshot{kFirstViewFamily.v + (std::uint64_t{1} << 14)};

// A usage, a change of usage, an allowance, or a limit. In a limit, 0 means none.
struct Amount {
  std::int64_t blocks = 0, inodes = 0;
  std::int64_t metadata = 0;  // bytes, as usage.h counts them
  friend Amount operator+(Amount a, Amount b) {
    return {a.blocks + b.blocks, a.inodes + b.inodes, a.metadata + b.metadata};
  }
  friend Amount operator-(Amount a, Amount b) {
    return {a.blocks - b.blocks, a.inodes - b.inodes, a.metadata - b.metadata};
  }
  friend bool operator==(Amount, Amount) = default;
  bool within(Amount limit) const {
    return (limit.blocks == 0 || blocks <= limit.blocks) &&
           (limit.inodes == 0 || inodes <= limit.inodes) &&
           (limit.metadata == 0 || metadata <= limit.metadata);
  }
};
inline constexpr std::int64_t kMaxLimit = std::int64_t{1} << 50;
using Resource = std::int64_t Amount::*;
inline constexpr std::array<Resource, 3> kResources{&Amount::blocks, &Amount::inodes,
                                                    &Amount::metadata};

// Whom an inode and its blocks are charged to within a volume.
struct Owner {
  enum class Kind : std::uint8_t { kUser, kGroup };
  Kind kind = Kind::kUser;
  std::uint32_t id = 0;
  friend auto operator<=>(Owner, Owner) = default;
};
inline std::array<Owner, 2> owners_of(std::uint32_t uid, std::uint32_t gid) {
  return {Owner{Owner::Kind::kUser, uid}, Owner{Owner::Kind::kGroup, gid}};
}

struct Allowance {
  Amount ceiling;
  Amount loosened;  // the revision at which the node last said that it may have room to spare
  std::optional<Overwrite> overwrite;  // that the node applies; absent: the filesystem's
};

enum class MetadataLimit {
  kUncounted,  // the volume is older than the feature `metadata-quota`, and has no such limit
  kAutomatic,  // it follows the other two limits
  kFixed,
};

struct Volume {
  std::string name;
  Ino parent;
  Amount limit;
  SnapshotId origin;
  std::int64_t created = 0;
  std::string label;
  MetadataLimit metadata_limit = MetadataLimit::kUncounted;
  // Absent only if the volume has always had the filesystem's mode.
  std::optional<Overwrite> overwrite;
  ReplicaRole replica;
  // A rollback puts a new volume, with a new number, in the place of the old one. It copies this
  // whole record except `origin`, so any setting that is stored here survives. `lineage` is the
  // number before the first rollback, and 0 until then. Use lineage_of().
  VolumeId lineage;
  bool read_only = false;  // its files cannot change; rollbacks, snapshots and flattening work
  bool replaced = false;   // a rollback has left it behind; its lineage continues in another
  Holds holds;             // refuse its removal, and a rollback that keeps no snapshot
  Schedule schedule;
  // The length of an allocation cluster in the mode `in-place`. 0: never chosen, 1: none.
  std::uint32_t cluster_blocks = 0;
  CopySettings copy;         // they have no effect while the volume is no copy
  Schedule paused_schedule;  // the counts before `schedule` was turned off

  // The identity of the volume with this record and number, which rollback and rename keep. It is
  // the key of snapshot names, and of all other records that belong to the volume as users see it.
  // Remove those only with a volume that is not `replaced`.
  VolumeId lineage_of(VolumeId id) const { return lineage == VolumeId{} ? id : lineage; }

  // Whether the usage keys, whose sum is `stored`, are right for what the records contain.
  bool usage_matches(Amount stored, Amount counted) const {
    if (metadata_limit == MetadataLimit::kUncounted) stored.metadata = counted.metadata;
    return stored == counted;
  }
};

// The last pass over the clones of a removed snapshot (docs/architecture/adoption.md).
struct OriginPass {
  std::uint64_t kept_blocks = 0;    // that it still pins; 0 also if no pass has counted them
  std::int64_t ended = 0;           // seconds since 1970
  std::uint32_t pause_seconds = 0;  // before the next one in the background
  bool complete = false;            // another one would find no work unless a file has changed
};

struct Snapshot {
  std::string name;
  VolumeId volume;  // its lineage; 0: the whole filesystem
  std::int64_t created = 0;
  std::uint64_t families = 0, manifest_bytes = 0;
  Amount usage, limit;
  std::string token_hash;
  bool removed = false;
  std::string label;
  MetadataLimit metadata_limit = MetadataLimit::kUncounted;
  std::optional<ReplicaMark> replica;
  Holds holds;  // SnapshotRemover refuses it with kHeld
  // Not 0 if the volume's schedule has made it, and may remove it: the hour since 1970 that it
  // stands for. Its age follows from `created`.
  std::uint64_t scheduled_hour = 0;
  // Equal inode numbers in two manifests mean the same file only if this is equal too. It is 0 for
  // this filesystem's numbers, and otherwise the ReplicaMark::id of the transfer that brought them.
  std::uint64_t numbering = 0;
  // It is one of the snapshots of a copy's source, so only `created` tells its age.
  bool carried = false;
  std::optional<OriginPass> last_pass;

  // How many family numbers it takes. A received snapshot also appears in its copy's root, under a
  // second set of numbers.
  std::uint64_t numbers() const { return is_received() ? 2 * families : families; }
  bool is_received() const { return replica && replica->state == ReplicaState::kReceived; }
};

// kHeld if there is a hold.
Result<void> check_not_held(const Volume& volume);
Result<void> check_not_held(const Snapshot& snapshot);

// Work that outlives the node that began it.
enum class JobKind {
  kCreate,     // the one snapshot that is being created; the key's number is 0
  kTemporary,  // a snapshot that is removed when its client or its owner's epoch ends
  kRelease,    // a removed or aborted snapshot, whose blocks are still pinned
  kSettle,     // the pins of a snapshot have changed, and the arena summaries must follow
  kLoad,       // a volume that is being filled, and has no entry yet
  kReclaim,    // a removed volume that still has inodes
  kOwners,     // the nodes start or stop counting the usage of a volume's owners
  kChange,     // a volume's record is locked, and the nodes apply the job's `read_only`
  kSchedule,   // a round of the volumes' schedules; the key's number is 0
};

// kStartWithMetadata needs the feature `owner-metadata`.
enum class OwnerCounting { kUnchanged, kStart, kStop, kStartWithMetadata };

struct Job {
  NodeName owner;
  Epoch owner_epoch;
  SnapshotId snapshot;
  bool reading = false;
  std::uint64_t families = 0;
  Revision since;
  std::optional<VolumeId> volume;
  bool with_snapshots = false;
  OwnerCounting owners = OwnerCounting::kUnchanged;
  bool read_only = false, replaced = false;
  std::optional<std::set<ArenaNo>> arenas;
  bool partial = false;
  std::vector<NodeName> adopters;
  bool guards_opens = false, pending = false;
  std::vector<VolumeId> group;

  // Those that an intent concerns. Volume 0 is the whole filesystem, which is also what a snapshot
  // of release 0.2 stops, because it names none.
  std::vector<VolumeId> volumes() const {
    return group.empty() ? std::vector{volume.value_or(VolumeId{})} : group;
  }
};

struct JobAck {
  Epoch epoch;
  Revision revision;
  std::vector<Revision> refusals;
};

// A range of family numbers that a volume owns. No node has taken its last `spare` numbers.
struct VolumeFamilies {
  std::uint64_t count = 0, spare = 0;
};

// One pin/ key covers at most this many blocks. Parts are counted from the start of their arena.
inline constexpr std::uint64_t kPinPartBlocks = std::uint64_t{1} << 18;

std::string encode(Amount amount);
std::string encode(const Allowance& allowance);
std::string encode(const Volume& volume);
std::string encode(const Snapshot& snapshot);
std::string encode(const Job& job);
std::string encode(const JobAck& ack);
std::string encode(VolumeFamilies families);
std::string encode_number(std::uint64_t value);
// The ranges are sorted, disjoint, not adjacent, and relative to the start of the part.
std::string encode_pins(std::span<const DeviceRange> ranges);

Result<Amount> decode_amount(std::string_view bytes);
Result<Allowance> decode_allowance(std::string_view bytes);
Result<Volume> decode_volume(std::string_view bytes);
Result<Snapshot> decode_snapshot(std::string_view bytes);
Result<Job> decode_job(std::string_view bytes);
Result<JobAck> decode_job_ack(std::string_view bytes);
Result<VolumeFamilies> decode_volume_families(std::string_view bytes);
Result<std::uint64_t> decode_number(std::string_view bytes);
// Returns device blocks, given the part's first one.
Result<std::vector<DeviceRange>> decode_pins(std::string_view bytes, std::uint64_t first_block);

}  // namespace etcfs::meta
