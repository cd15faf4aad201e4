// The requests that programs send to a mount to manage volumes and snapshots, and their replies.
// volume/client.h sends them. A daemon of release 0.2 ignores remove_snapshots, live_only and the
// name in a listing, so clients filter the reply again.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "meta/schema/volumes.h"

namespace etcfs::meta {

// Each operation lists the fields that it reads, and what its reply contains. `volume` is a
// volume's current number, or its lineage.
enum class ControlOperation : std::uint32_t {
  // parent, name, label; optional limits, overwrite, read_only, mode, uid and gid -> the volume
  kCreateVolume = 1,
  // The same and snapshot. Limits and attributes default to those in the snapshot.
  kCloneVolume = 2,
  // As kCreateVolume, with the tree in manifest_file. An extent in it is either borrowed from
  // `snapshot`, or its device_block is a block number within data_file. The volume takes over the
  // blocks of data_file, each of which must be used exactly once. The client keeps both files
  // open; they have no links and are outside any volume.
  kRestoreVolume = 3,
  kResizeVolume = 4,  // volume; optional limits -> the volume
  // volume, keep_snapshots, remove_snapshots -> the volume and the removed snapshots, as they were.
  // The space returns in the background.
  kRemoveVolume = 5,
  // optional volume and when_idle, or parent and name; with_files -> that one, or all
  kListVolumes = 6,
  // volume (0: the whole filesystem), name, label, temporary -> the snapshot. A temporary one is
  // removed when the client's connection ends.
  kCreateSnapshot = 7,
  kKeepSnapshot = 8,    // snapshot: it is no longer temporary
  kRemoveSnapshot = 9,  // snapshot. The space returns in the background.
  // optional snapshot, volume and name; live_only, with_space -> the matching ones
  kListSnapshots = 10,
  kSetVolume = 11,  // volume, overwrite, read_only -> the volume, once all nodes apply the change
  // volume, snapshot (of that volume); name or discard; optional read_only -> the volume with its
  // new number, and the snapshot `name`, which has the previous state. It works on a read-only
  // volume too. The volume keeps its record, even if the new tree exceeds its limits.
  kRollbackVolume = 12,
  kRenameVolume = 14,         // volume, parent, name -> the volume
  kFlattenVolume = 15,        // volume -> the volume, once it has no origin
  kCreateSnapshotGroup = 16,  // group, name -> a snapshot of each volume, all of one moment
  // hold, and snapshot or else volume -> that one. Placing a hold twice changes nothing, and a
  // temporary snapshot becomes permanent. Releasing a hold that is not there gives ENOENT.
  kPlaceHold = 20,
  kReleaseHold = 21,
  // volume; optional hourly, daily and weekly -> the volume, and the snapshots that applying the
  // schedule has created or removed
  kSetSchedule = 22,
  // volume, either uid or gid; optional max_blocks and max_inodes -> that owner
  kSetOwnerLimit = 40,
  kListOwners = 41,     // volume -> the owners that have files or a limit
  kRecountOwners = 42,  // volume -> the same, once their stored usage has been corrected
  // parent, name, replica (its link) -> the copy, which is empty
  kCreateCopy = 30,
  kBeginSending = 31,  // volume, name, replica -> a new snapshot in the state kSending
  // snapshot: it leaves the state kSending. With `replica`, its `taken` advances to that one's.
  kEndSending = 32,
  // volume, role, name, replica, newest, data_file, changes_bytes; optional limits and snapshot
  // (the base) -> the snapshot that results from the stream in data_file. With `carried`, that is
  // an
  // ordinary snapshot, which the copy does not show.
  kReceiveSnapshot = 33,
  kPromoteCopy = 35,  // volume -> the volume, which is writable, and its origin
  // volume, role, replica (its link); name or discard -> the volume, which is a copy, and the
  // snapshot
  // `name`, which has the previous state
  kDemoteVolume = 36,
  // optional volume -> filesystem, features, etcd_room, and the live snapshots with a mark
  kDescribeReplicas = 37,
  kPromoteSnapshot = 38,  // volume, snapshot -> as kPromoteCopy, with the files of that snapshot
  kSetCopy = 39,          // volume; optional keep, min_keep, max_blocks and applied -> the volume
  // snapshot, part. The last part overwrites the block, if the whole matches its checksum.
  kRepairBlock = 50,
  // part (the kernel's inode number, and a block) -> data, from there up to 1 MiB of one extent. No
  // checksum is verified, and nothing keeps the blocks from being reused meanwhile.
  kReadUnverified = 51,
};

// Some bytes of a file's block, because a whole one does not fit into a request.
struct BlockPart {
  Ino file;  // as in the manifest
  std::uint64_t file_block = 0, offset = 0;
  std::string bytes;
};

struct ControlRequest {
  ControlOperation operation = ControlOperation::kListVolumes;
  Ino parent;  // a directory outside any volume
  std::string name;
  VolumeId volume;
  SnapshotId snapshot;
  std::optional<std::uint64_t> max_blocks, max_inodes;  // 0: no limit
  std::optional<std::uint64_t> max_metadata;            // bytes, 0, or kAutomaticLimit
  std::optional<std::uint32_t> mode, uid, gid;          // of the volume's root
  bool temporary = false;
  // Without either of these two, a volume with snapshots is refused with ENOTEMPTY.
  bool keep_snapshots = false;
  bool remove_snapshots = false;  // takes precedence
  bool live_only = false;    // omits removed snapshots, and so need not read those of other volumes
  bool with_space = false;   // computes SnapshotInfo::exclusive_blocks, which reads all pins
  bool use_reserve = false;  // a snapshot's manifest may take the overwrite reserve
  Ino data_file, manifest_file;
  std::string label;                   // any bytes, at most kMaxLabelBytes
  std::optional<Overwrite> overwrite;  // a new volume has the filesystem's by default
  std::uint32_t cluster_blocks = 0;    // see Volume; 0: unchanged, or the default
  std::optional<ReplicaMark> replica;
  ReplicaRole role;  // that the volume must still have
  std::uint64_t changes_bytes = 0;
  SnapshotId newest;  // the link's newest snapshot in the volume, or 0; a newer one is a conflict
  std::optional<bool> read_only;
  bool discard = false;  // a rollback keeps no snapshot of the previous state
  std::string hold;      // a tag
  std::optional<std::uint32_t> hourly, daily, weekly;
  std::optional<std::uint32_t> keep, min_keep;  // see CopySettings
  std::optional<SettingHashes> applied;
  bool without_usage = false;  // kSetOwnerLimit need not count the files of a copy
  BlockPart part;
  std::optional<CarriedSnapshot> carried;
  // A removal or a rollback fails with EBUSY while any node has a file of the volume open.
  bool if_unused = false;
  bool with_files = false;  // fills VolumeInfo::root
  // The listing waits for the requests that are changing the volume or adding a snapshot to it. A
  // daemon of release 0.3 does not wait.
  bool when_idle = false;
  std::vector<VolumeId> group;
};
inline constexpr std::uint64_t kAutomaticLimit = UINT64_MAX;
inline constexpr std::size_t kMaxLabelBytes = 1024;

// The regular files among the first names of a volume's root directory, as they are in etcd.
struct RootFiles {
  static constexpr std::size_t kMaxNames = 16;
  std::vector<std::pair<std::string, std::uint64_t>> sizes;
  bool more = false;  // it has further names
};

struct VolumeInfo {
  VolumeId id;
  Volume record;
  Amount usage;
  bool removing = false;  // it has no name any more, and disappears once its space has returned
  // Of record.parent, from the filesystem's root; empty if unknown. Absent from release 0.2.
  std::optional<std::string> parent_path;
  std::string waiting_for;             // what delays its removal, if that is known
  std::optional<Overwrite> overwrite;  // its own or the filesystem's. Absent from release 0.2.
  std::optional<RootFiles> root;
};

struct SnapshotInfo {
  SnapshotId id;
  Snapshot record;                     // with `removed`, it disappears once its space has returned
  std::uint64_t exclusive_blocks = 0;  // that its removal would free
  std::uint64_t clones = 0;
  bool temporary = false;
  std::string waiting_for;  // what delays its release; only with `snapshot` or with_space
};

struct OwnerInfo {
  Owner owner;
  Amount usage, limit;                            // without metadata
  std::int64_t metadata = 0, metadata_limit = 0;  // both are 0 unless the volume counts that
};

struct ControlReply {
  int error = 0;        // an errno
  std::string message;  // for the user: the cause of the error, or else a warning
  std::vector<VolumeInfo> volumes;
  std::vector<SnapshotInfo> snapshots;
  std::vector<OwnerInfo> owners;
  std::string data;
  std::string filesystem;  // its UUID
  // A daemon of release 0.3 sends neither of these.
  std::uint64_t features = 0;
  std::optional<std::uint64_t> etcd_room;  // bytes for new records
};

std::string encode(const ControlRequest& request);
std::string encode(const ControlReply& reply);
Result<ControlRequest> decode_control_request(std::string_view bytes);
Result<ControlReply> decode_control_reply(std::string_view bytes);

}  // namespace etcfs::meta
