// The types that the lock service shares with its user: what it is given and what it calls.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "cluster/lock_modes.h"
#include "cluster/sharing/tuning.h"
#include "meta/commit_stream.h"
#include "meta/kv.h"

namespace etcfs::cluster {

struct LockOptions {
  SharingTuning sharing;
  // An operation that has waited for this long may be behind a holder that cannot release.
  Nanos stall = 500ms;
  // An older request is skipped if its node leaves a free lock untaken for this long.
  Nanos want_patience = 50ms;
  // If not 0, acquire() fails with kTimeout this long after the node's lease has expired.
  Nanos soft{0};
  std::size_t held_budget = 100'000;  // families; above it the least recently used are released
  std::int64_t load_limit = 512;      // passed to GrantLoader::reads()
  // The lease margin plus the longest device request. Membership::writes_over_at() decides for
  // which epochs it counts (docs/architecture/fencing.md).
  Nanos in_place_grace = 30'300ms;
  // The number of earlier processes of this epoch. If not 0, etcd may have records of this node
  // that this process did not write.
  std::uint64_t generation = 0;
};

struct LockCounters {
  std::uint64_t acquires = 0, acquire_txns = 0, waits = 0, releases = 0, ahead = 0;
  std::uint64_t grants = 0;  // received with another node's release
  std::uint64_t marks = 0;   // steps that marked files as overwritten in place
};

struct LockNeed {
  Family family;
  LockModes modes;
  LockModes hint;      // acquired too if it is free, but never requested from another node
  LockModes expected;  // what a grant probably adds unasked; it is read along with the grant
  Time deadline = Time::max();
  // If not null, the need is a query: the holder of the files may store an answer here instead of
  // releasing them. It has made that answer after this need began to wait.
  std::string* answer = nullptr;
  bool reroutable = false;  // LockService::reroute_waiters() ends the wait
};

// Chooses the keys that are read in the same round trip that acquires a lock.
class GrantLoader {
 public:
  struct Read {
    int tag = 0;  // opaque to the lock service; returned in GrantData
    meta::RangeOp range;
  };

  virtual ~GrantLoader() = default;
  // Returns the reads for a lock that grows from `before` to `after`. A range whose rest can be
  // read later should ask for at most `limit` keys. The acquisition may still fail. Must not block.
  virtual std::vector<Read> reads(Family family, const LockModes& before, const LockModes& after,
                                  std::int64_t limit) const = 0;
};

// The replies to GrantLoader::reads(), in the same order and all of one revision.
struct GrantData {
  struct Range {
    int tag = 0;
    std::optional<meta::RangeReply> reply;  // empty if etcd's reply was malformed
  };
  std::vector<Range> ranges;
  bool partial = false;       // the grant covers more files than the reads were chosen for
  bool requested = false;     // this node had to wait for another one
  bool single_files = false;  // see LockRelease
  std::string note;           // from the granting node's LockClient::annotate_grant()
};

// How a node uses a family that it holds.
enum class Pace : std::uint8_t {
  kOccasional,
  kSteady,     // its processes do not pause, so a gap means that they were preempted
  kInRequest,  // the same, and one of their requests is in progress
};

struct GrantAnnotation {
  std::string note;
  std::vector<meta::Mutation> mutations;  // at most one; it commits even if the grant does not
};

// A release in progress. It begins open: operations still run under `held`, while the client
// invalidates what they have cached. From LockService::close() on, only `keep` is usable.
struct LockRelease {
  LockRelease(LockModes from, LockModes to, bool of_single_files = false)
      : held(std::move(from)),
        keep(std::move(to)),
        lowered(FileModes::combine(held.files, keep.files,
                                   [](LockMode had, LockMode kept) {
                                     return kept < had ? LockMode::kExclusive : LockMode::kNone;
                                   })),
        single_files(of_single_files) {}

  bool loses_names() const {
    return held.names != LockMode::kNone && keep.names == LockMode::kNone;
  }
  bool drops_files() const { return !lowered.none() || keep.files.none(); }
  bool lowers(Ino file) const { return lowered.at(file.index()) != LockMode::kNone; }

  // Takes files out of the release.
  void withhold(const FileModes& files) {
    withheld = merge(withheld, intersect(held.files, files));
    keep.files = merge(keep.files, withheld);
    lowered = LockRelease(held, keep).lowered;
  }

  const LockModes held;
  LockModes keep;
  FileModes withheld;  // see LockService::withhold()
  FileModes lowered;   // the files that are released or downgraded
  // A few files move, and the lock record stays. Only loans do that, which no client need know.
  const bool single_files;
  bool closed = false;
};

// The owner of the cached state that the locks protect. Only methods that say so may block.
class LockClient {
 public:
  virtual ~LockClient() = default;

  // The lock has grown from `before` to `now`. State cached under `before` stays valid.
  virtual void on_granted(Family family, const LockModes& before, const LockModes& now,
                          GrantData data) = 0;

  // This node is about to hand a part of the family to one of `waiters` nodes.
  virtual void on_handoff(Family /*family*/, std::size_t /*waiters*/) {}

  // Returns what to keep of `held` when other nodes request `requested`. `most` is what their
  // requests leave; keeping less avoids a second handoff. `spread` says that they have recently
  // requested several different files.
  virtual LockModes choose_keep(Family /*family*/, const LockModes& /*held*/, const LockModes& most,
                                const LockModes& /*requested*/, bool /*spread*/) {
    return most;
  }

  // Invalidates kernel caches and writes dirty data back until only `release.keep` is needed. It
  // must call LockService::close() atomically with its last check. Returns mutations that must
  // commit no later than the release. The release proceeds even after a device error. Blocks.
  virtual std::vector<meta::Mutation> prepare_release(Family family,
                                                      const LockRelease& release) = 0;

  // Called after prepare_release() if this node passes its exclusive directory lock on in `mode`.
  // `waiters` nodes have requested the family.
  virtual GrantAnnotation annotate_grant(Family /*family*/, LockMode /*mode*/,
                                         std::size_t /*waiters*/) {
    return {};
  }

  // True if this node's operations do not need the lock, so that its turn is a short one.
  virtual bool is_served_elsewhere(Family /*family*/) const { return false; }
  // How the node uses the directory, and how it reads and writes these files.
  virtual Pace pace(Family /*family*/) const { return Pace::kOccasional; }
  virtual Pace file_pace(Family /*family*/, const FileModes& /*files*/) const {
    return Pace::kOccasional;
  }

  // A peer wants only to inspect these exclusively held files. Returns what to tell it, or an empty
  // string to release them as usual. The answer commits after all steps appended so far. Blocks.
  virtual std::string answer_query(Family /*family*/, const FileModes& /*files*/) { return {}; }

  // The release is in the commit stream. The client must forget what it does not keep.
  virtual void on_released(Family family, const LockRelease& release) = 0;

  // Flushes the device before this node takes over files that a dead node was overwriting in
  // place. Those writes may still be in the device's volatile cache, and a reader that syncs them
  // must find them after a power failure. Called again after an error. Blocks.
  virtual Result<void> settle_late_writes() { return {}; }
};

}  // namespace etcfs::cluster
