// What the records of volumes and snapshots say about replication (docs/format/volumes.md). All of
// it needs the feature `replication`.
//
// A *link* joins a volume and one copy of it, usually on two filesystems. Each transfer leaves one
// snapshot on both sides, with the same `link` and `id`.
#pragma once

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

}  // namespace etcfs::meta
