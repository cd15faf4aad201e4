// The records in etcd as plain structures, with their encoding (proto/etcfs.proto). decode_*
// answers kCorrupt for bytes that are not such a record; encode and decode are inverse.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "base/units.h"
#include "meta/schema/checksums.h"

namespace etcfs::meta {

struct DeviceRange {  // blocks of the device
  std::uint64_t block = 0, blocks = 0;
  std::uint64_t end() const { return block + blocks; }
  friend bool operator==(const DeviceRange&, const DeviceRange&) = default;
};

struct Extent {
  std::uint64_t file_block = 0, device_block = 0, blocks = 0;
  std::uint32_t flags = 0;
  Checksums sums;
  static constexpr std::uint32_t kUnwritten = 1;
  // The blocks belong to the snapshot that the volume was cloned from, not to the free map.
  static constexpr std::uint32_t kBorrowed = 2;
  bool unwritten() const { return flags & kUnwritten; }
  bool borrowed() const { return flags & kBorrowed; }
  std::uint64_t file_end() const { return file_block + blocks; }
  // The part that has these file blocks.
  Extent slice(std::uint64_t first, std::uint64_t count) const {
    const std::uint64_t skip = first - file_block;
    return {first, device_block + skip, count, flags, sums.slice(skip, count)};
  }
  // Its sum block, which is borrowed if the data is. The range is empty if it has none.
  DeviceRange sum_range() const {
    return sums.in_block() ? DeviceRange{sums.block().device_block, 1} : DeviceRange{};
  }
  bool owns_sum_block() const { return sums.in_block() && !borrowed(); }
  // The file block after that of the last slot. The extents that own a sum block together are of
  // one file, and agree on this number.
  std::uint64_t sum_end() const { return file_block + kSumSlots - sums.slot(); }
  friend bool operator==(const Extent&, const Extent&) = default;
};

enum class Overwrite { kInPlace = 1, kRedirect = 2 };

struct Super {
  std::uint32_t format_version = 1;
  std::string uuid;
  std::uint64_t arena_blocks = 0, device_blocks = 0;
  std::string identity_hash;
  std::uint64_t incompatible_features = 0, compatible_features = 0;
  Overwrite overwrite = Overwrite::kRedirect;
  WallTime created;
  std::uint32_t arenas() const {  // a last partial arena counts
    return static_cast<std::uint32_t>((device_blocks + arena_blocks - 1) / arena_blocks);
  }
};

// How long a device write can stay on its way. Release 0.4 states neither a limit nor a cause.
struct WriteBound {
  std::chrono::milliseconds limit{0};  // 0: there is none
  std::string unbounded;               // why not
  bool exists() const { return limit.count() > 0; }
  bool stated() const { return exists() || !unbounded.empty(); }
};
struct Beat {
  Epoch epoch;
  std::string boot_id, machine_id;
  std::uint64_t device_dev = 0, device_ino = 0;
  Epoch
      proven_from;  // epochs [proven_from, epoch) have provably ended; epoch: none is known to have
  bool ended = false;  // `epoch` has, too: it was fenced, and its access cut
  std::string host;
  std::chrono::milliseconds ttl{0};  // for which the node may go on without another beat
  std::uint64_t features = 0;        // supported by this mount; see features.h
  std::string trouble;               // why the node is unhealthy; empty: it is healthy
  bool writes_untested = false;      // it would not notice that the device fails writes
  WriteBound write_bound;
};
struct Live {
  Epoch epoch;
  std::string host, address, version, mountpoint;
  WallTime started;
  std::string fence_agent;
  std::string peer_key;  // with `address`, of its peer channel
  std::string source;    // of its mount
};
struct Fence {
  Epoch epoch;
  NodeName worker;
  Epoch worker_epoch;
  std::uint32_t failed = 0;
  NodeName last_worker;
};

inline std::uint64_t count_blocks(const std::vector<Extent>& extents) {
  std::uint64_t blocks = 0;
  for (const Extent& extent : extents) blocks += extent.blocks;
  return blocks;
}

// Inode numbers' records. For regular files `extents` is complete unless external_extents.
struct Inode {
  std::uint32_t mode = 0, uid = 0, gid = 0, nlink = 0;
  std::uint64_t size = 0;
  WallTime atime, mtime, ctime, btime;
  std::uint64_t rdev = 0;
  std::string symlink;
  std::vector<std::pair<std::string, std::string>> xattrs;  // sorted by name
  std::vector<Extent> extents;                              // sorted, not overlapping
  bool external_extents = false;
  Ino parent;  // directories only, from here
  Family birth_family;
  std::uint32_t birth_bound = 0;
  std::uint64_t next_cookie = 0;
  std::uint32_t flags = 0;  // FS_*_FL, for regular files and directories
  VolumeId volume;          // never changes
  // Only with external_extents: the sum of their lengths, for stat(2). 0 if it is unknown.
  std::uint64_t external_blocks = 0;
  bool deleting = false;  // only without links: a part of the data has been freed
};
inline constexpr std::size_t kInlineExtents = 64;  // more go to x/<ino>/<chunk>
inline constexpr unsigned kExtentChunkShift = 14;  // file blocks per chunk: 64 MiB
// The chunk whose record holds an extent that begins at file_block; the last one takes all the rest
// (chunk numbers have 32 bits, file blocks 51).
constexpr std::uint32_t extent_chunk(std::uint64_t file_block) {
  const std::uint64_t chunk = file_block >> kExtentChunkShift;
  return chunk < UINT32_MAX ? static_cast<std::uint32_t>(chunk) : UINT32_MAX;
}
inline constexpr std::uint64_t kFirstCookie = 16;  // below: ".", "..", reserved

struct Dirent {
  Ino ino;
  std::uint32_t type = 0;  // S_IFMT >> 12, as DT_*
  std::uint64_t cookie = 0;
};

enum class LockMode : std::uint8_t { kNone = 0, kShared = 1, kExclusive = 2 };
constexpr bool covers(LockMode held, LockMode asked) { return held >= asked; }
constexpr bool compatible(LockMode a, LockMode b) {
  return a == LockMode::kNone || b == LockMode::kNone ||
         (a == LockMode::kShared && b == LockMode::kShared);
}
struct FileRange {
  std::uint32_t first = 0, last = kMaxIndex;
  LockMode mode = LockMode::kNone;
  friend bool operator==(const FileRange&, const FileRange&) = default;
};
struct LockRecord {  // also the value of a want
  LockMode names = LockMode::kNone;
  std::vector<FileRange> files;
  std::vector<FileRange> in_place;
  std::uint64_t serial = 0;  // of a want: what tells it from the others of its node and epoch
  std::string note;          // of a grant: see grant_note.h
  Revision basis;            // of a want: see cluster::locks::Request
  bool borrower = false;     // the holder has only those of the files that a node has lent it
  bool empty() const { return names == LockMode::kNone && files.empty(); }
};

struct Arena {
  NodeName owner;
  Epoch owner_epoch;
  std::uint64_t used_blocks = 0;  // published, by the map
  // Free in the map, but kept for snapshots. An estimate, which the next owner corrects.
  std::uint64_t retained_blocks = 0;
  std::uint64_t unavailable_blocks() const { return used_blocks + retained_blocks; }
};
inline constexpr unsigned kArenaChunkShift = 12;  // blocks per amap chunk: 16 MiB
inline constexpr std::uint64_t kArenaChunkBlocks = 1u << kArenaChunkShift;

// give/<node>: the node is short of space, by so many blocks.
struct SpaceWant {
  Epoch epoch;
  std::uint64_t blocks = 0;
};
// gave/<node>: the last of these that the node has answered.
struct SpaceAnswer {
  Epoch epoch;
  NodeName asker;
  Revision want;  // mod_revision of give/<asker>
};

// plock/<ino>. In the order of the fields: by owner, then by place.
struct AdvisoryLock {
  NodeName node;
  Epoch epoch;
  bool flock = false;  // else POSIX: fcntl and OFD
  std::uint64_t owner = 0;
  std::uint64_t start = 0, end = UINT64_MAX;  // inclusive
  bool exclusive = false;
  std::int32_t pid = 0;
  std::uint64_t serial = 0;  // of a wait; held: 0
  std::uint64_t ticket = 0;  // of a wait under a master; otherwise 0
  friend auto operator<=>(const AdvisoryLock&, const AdvisoryLock&) = default;
};
// A period in which one process keeps lock lists for other nodes.
struct TenureId {
  NodeName node;
  Epoch epoch;
  std::uint64_t number = 0;
  friend auto operator<=>(const TenureId&, const TenureId&) = default;
};
// One stay of a list in a master's memory.
struct Delegation {
  TenureId tenure;
  std::uint64_t serial = 0;
  friend bool operator==(const Delegation&, const Delegation&) = default;
};
struct AdvisoryLocks {
  std::vector<AdvisoryLock> held;     // ascending
  std::vector<AdvisoryLock> waiting;  // in order of arrival
  std::optional<Delegation> master;   // if set, the entries above are incomplete
  bool released_in_doubt = false;
  Revision unchanged_since;
  bool empty() const { return held.empty() && waiting.empty(); }
  friend bool operator==(const AdvisoryLocks&, const AdvisoryLocks&) = default;
};

std::string encode(const Super& v);
std::string encode(const Beat& v);
std::string encode(const Live& v);
std::string encode(const Fence& v);
std::string encode(const Inode& v);
std::string encode(const Dirent& v);
std::string encode(const LockRecord& v);
std::string encode(const Arena& v);
std::string encode(const SpaceWant& v);
std::string encode(const SpaceAnswer& v);
std::string encode_epoch(Epoch v);
std::string encode_sequence(StepNo v);
std::string encode_extents(const std::vector<Extent>& v);  // ExtentChunk
std::string encode_amap(std::string_view bits);            // kArenaChunkBlocks / 8 bytes
std::string encode_freed(const std::vector<DeviceRange>& v);
std::string encode_family_counter(Family next);
std::string encode_hold(Epoch v, bool executing = false, bool locking = false);
std::string encode(const AdvisoryLocks& v);
inline std::string encode_orphan() { return {}; }

Result<Super> decode_super(std::string_view bytes);
Result<Beat> decode_beat(std::string_view bytes);
Result<Live> decode_live(std::string_view bytes);
Result<Fence> decode_fence(std::string_view bytes);
Result<Inode> decode_inode(std::string_view bytes);
Result<Dirent> decode_dirent(std::string_view bytes);
Result<LockRecord> decode_lock(std::string_view bytes);
Result<Arena> decode_arena(std::string_view bytes);
Result<SpaceWant> decode_space_want(std::string_view bytes);
Result<SpaceAnswer> decode_space_answer(std::string_view bytes);
Result<Epoch> decode_epoch(std::string_view bytes);
Result<StepNo> decode_sequence(std::string_view bytes);
Result<std::vector<Extent>> decode_extents(std::string_view bytes);
Result<std::string> decode_amap(std::string_view bytes);  // exactly kArenaChunkBlocks / 8 bytes
Result<std::vector<DeviceRange>> decode_freed(std::string_view bytes);
Result<Family> decode_family_counter(std::string_view bytes);
Result<Epoch> decode_hold(std::string_view bytes);
Result<bool> decode_hold_executing(std::string_view bytes);
Result<bool> decode_hold_locking(std::string_view bytes);
Result<AdvisoryLocks> decode_advisory(std::string_view bytes);

}  // namespace etcfs::meta
