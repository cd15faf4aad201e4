// What a node remembers of a family that other nodes use too. Nothing here reads a clock.
#pragma once

#include <cstdint>

#include "cluster/lock_modes.h"
#include "cluster/sharing/mode_costs.h"
#include "cluster/sharing/streak.h"

namespace etcfs::cluster {

// What an operation would cost if another node served the family.
enum class Use : std::uint8_t {
  kRead,    // a round trip
  kChange,  // of a name or the directory: also a commit
  kMkdir,   // also the sender's acquisition of the new directory
  kRmdir,   // also the handoff of that directory
  kWrite,   // also the device's time
  // The rest are never forwarded.
  kLoan,    // a round trip for the file's shared lock
  kBorrow,  // likewise, for its exclusive lock
  kCached,  // a read under such a loan
  kStream,  // a write under such a loan
  kLock,    // it needs the directory's lock
};

constexpr bool changes_directory(Use use) {
  return use == Use::kChange || use == Use::kMkdir || use == Use::kRmdir;
}
constexpr bool is_exclusive(Use use) {
  return use != Use::kRead && use != Use::kLoan && use != Use::kCached;
}

// A node's recent work in a family. Older work counts less. Times are in seconds.
struct Usage {
  void scale(double factor);
  // A pause that is much longer than the usual ones means that the work has ended.
  Usage after_idling(const SharingTuning& tuning, Nanos idle) const;

  double time = 0;
  double waited = 0;  // for locks, for the metadata that follows them, and for the serving node
  double paused = 0;  // between runs
  double runs = 0, requests = 0, changes = 0;     // the last are of the directory
  double exclusive = 0, streamed = 0, syncs = 0;  // of the requests
  double paired = 0;                              // requests that count for a second family too
  double trips = 0, commits = 0, locks = 0;       // if all were forwarded
  double other_speed = 0;                         // see ModeCosts
};

// A completed handoff to a peer.
struct PastRelease {
  Time ended{};
  Nanos cost{};  // from the end of the turn to the commit
};

// The end of something that has not paid off, and the pause before the next attempt.
struct Backoff {
  void fail(const SharingTuning& tuning, Nanos first_pause, Time now);
  bool holds_back(Time now) const { return now < until; }

  Time until{};
  Nanos pause{};
};

struct FamilyHistory {
  // Concurrent operations count as one that lasts as long as all of them.
  void begin_operation(const SharingTuning& tuning, Use use, Time now);
  void end_operation(const SharingTuning& tuning, Use use, Time now);
  // For an fsync or an advisory lock, whose time is neither work nor a pause.
  void note_interlude(const SharingTuning& tuning, bool sync, Time begin, Time now);
  void note_wait(Time begin, Time now);
  // These bracket a change of the mode. The waits until its end say nothing about the new mode.
  void begin_switch(const SharingTuning& tuning, bool to_served, Time now);
  void end_switch(Time now) { switched = std::min(switched, now); }
  // Its usage as of now. An operation has been waiting for the lock for `waiting`.
  Usage usage_at(const SharingTuning& tuning, Nanos waiting, Time now) const;

  void note_handoff(const SharingTuning& tuning, const FileModes& requested, Time now);
  // No writer had wanted the directory for `undisturbed`.
  void note_directory_lost(const SharingTuning& tuning, Nanos undisturbed, Time now);
  void note_lock_change(const SharingTuning& tuning, Time now);

  Time shared{};  // the last sign of another node

  // This node's operations.
  Usage usage;
  ModeCosts costs;
  bool served = false;
  Streak streak;
  Nanos last_pause{};
  Use latest_use = Use::kRead;
  Time running_since{}, counted_until{}, waited_until{}, switched{};
  unsigned writes = 0;                      // in a row, without an idle gap
  Time changed{};                           // the directory, while it was contended
  Time used_foreign{};                      // a file that another node has had
  unsigned unchanged_turns = 0;             // grants since the last change
  std::uint32_t first_foreign = kMaxIndex;  // other nodes allocated the indices from here on
  bool reads_foreign = false;               // one of them was looked up since the last grant

  // Its handoffs.
  Time first_handoff{}, previous_handoff{}, last_handoff{};  // the first of the current series
  Time previous_loss{}, last_loss{};                         // of the directory
  PastRelease release;
  unsigned quiet_credit = 0;
  unsigned interrupted_loads = 0;  // of the directory, in a row
  FileModes requested_files;
  unsigned distinct_requests = 0;

  // A rename or link has used both families, so they share their usage for a while.
  Family partner;
  Time partner_until{};
  Family partner_at(Time now) const { return now < partner_until ? partner : Family{}; }

  Time asked{};  // the other nodes, for their usage
  Backoff service;

  // Advisory locks in lists that other nodes can use.
  Time lock_window{}, locks_busy_until{};
  unsigned lock_changes = 0;
  Backoff master;
};

}  // namespace etcfs::cluster
