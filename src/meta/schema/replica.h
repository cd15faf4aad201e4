// What the records of volumes and snapshots say about replication (docs/format/volumes.md). All of
// it needs the feature `replication`.
//
// A *link* joins a volume and one copy of it, usually on two filesystems. Each transfer leaves one
// snapshot on both sides, with the same `link` and `id`.
#pragma once

#include <array>
#include <cstdint>
#include <string>

namespace etcfs::meta {

enum class ReplicaState {
  kSending = 1,  // the copy may not have it yet
  kSent,         // the copy has confirmed it
  kReceived,     // a copy shows the newest of these
};

struct ReplicaMark {
  std::uint64_t link = 0, id = 0;  // random, and not 0
  ReplicaState state = ReplicaState::kSending;
  // When the source had this state, in seconds since 1970. On either side, the lag of a link is the
  // time since `taken` of its newest snapshot that is not kSending.
  std::int64_t taken = 0;
  std::uint64_t generation = 0;  // of the source
  std::string peer;              // the other side, as "filesystem UUID:path"
  std::string peer_name;         // its filesystem and host, for people; may be empty
  friend bool operator==(const ReplicaMark&, const ReplicaMark&) = default;
};

struct ReplicaRole {
  // Not 0: the volume is the copy of this link. It is read-only, its live tree is an empty root,
  // and its files are those of its newest kReceived snapshot.
  std::uint64_t copy_of = 0;
  // A promoted copy has its source's generation plus one.
  std::uint64_t generation = 0;
  friend bool operator==(const ReplicaRole&, const ReplicaRole&) = default;
};

// What a copy of one of the source's own snapshots keeps of its record.
struct CarriedSnapshot {
  std::int64_t created = 0;
  std::uint64_t scheduled_hour = 0;
};

inline constexpr std::uint32_t kDefaultKeep = 2, kMaxKeep = 1000;

// Hashes of the source's schedule, quotas and storage settings. 0 stands for the defaults.
using SettingHashes = std::array<std::uint64_t, 3>;

// What a copy keeps and accepts. It needs the feature `copy-settings`. In each field, 0 means
// unset.
struct CopySettings {
  std::uint32_t keep = 0;        // received snapshots, as a sender last asked
  std::uint32_t min_keep = 0;    // the destination's own number, which no sender lowers
  std::uint64_t max_blocks = 0;  // of the files in one received snapshot
  SettingHashes applied{};
  friend bool operator==(const CopySettings&, const CopySettings&) = default;
};

}  // namespace etcfs::meta
