// The handoff policy: who may acquire a lock, when its holder releases it, and who gets what.
// Nothing here does I/O, blocks or reads a clock.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <vector>

#include "cluster/lock_client.h"
#include "cluster/locks/family_view.h"
#include "cluster/sharing/policy.h"

namespace etcfs::cluster::locks {

// Who may acquire.

// A request's place in the queue. It stays the same if the requester changes the modes.
struct QueuePosition {
  HolderId requester;
  Revision arrived;
  friend auto operator<=>(const QueuePosition&, const QueuePosition&) = default;
};

struct Admission {
  bool admitted = false;
  // An older request is in the way, although its node could acquire the lock now.
  std::optional<QueuePosition> behind;
  // A single holder is in the way and has all that is needed exclusively, so it will grant it.
  bool grant_expected = false;
  // A single holder is in the way, and the guard of its grant would hold.
  bool grant_possible = false;
};

// Decides whether this node, which holds `held`, may add `needed`. Ignores `skipped` requests.
Admission admit(const FamilyView& view, const Holders& holders, const LockModes& held,
                const LockModes& needed, const std::set<QueuePosition>& skipped);

// Extends `target` to the directory in mode `names` and to all files in mode `files`, as far as no
// peer holds or requests them. A request that must wait for `target.names` anyway is ignored.
LockModes widen(const FamilyView& view, const Holders& holders, LockModes target, LockMode names,
                LockMode files);

// What to release, and to whom.

// The requests of live peers that conflict with a held lock.
struct Demand {
  LockModes modes;
  bool directory_writers_only = false;  // the holder has the directory in X, and all request that
  std::size_t waiters = 0;
  // The caller fills these two in.
  Nanos age = Nanos::max();  // of the contention for the directory
  PastRelease previous;      // of this family, if it was recent
  bool queries_only = false;
};
Demand demand_on(const LockModes& held, const Requests& requests, const Holders& holders);

// The most that the requests leave of `held`. A holder that is itself `requesting` yields only to
// older requests, so that one of two upgrading nodes wins. While it waits for the directory, it
// also yields to requests for files alone, which mostly come from the directory's holder.
LockModes max_keep(const LockModes& held, const Requests& requests, const Holders& holders,
                   bool requesting);

struct Grant {
  HolderId receiver;
  Request request;
  LockModes modes;       // at least those of the request
  bool guarded = false;  // it was not held exclusively, so a third node may hold some of it
};
inline constexpr std::size_t kMaxGrantsPerRelease = 8;

// The grants for a release from `held` down to `keep`, in order of arrival up to the first request
// that must wait for this node or for an earlier request. Only what was held exclusively is
// granted, except that with `may_guard` the first request can get a guarded grant instead. A sole
// receiver also gets the released files that no other node could use now.
std::vector<Grant> plan_grants(const LockModes& held, const LockModes& keep,
                               const Requests& requests, const Holders& holders,
                               bool may_guard = false);

// When to release.

// How this node has used a lock since it last acquired a part of it.
class Turn {
 public:
  enum class Phase : std::uint8_t {
    kUnused,   // no operation has run or is about to
    kAwaited,  // acquired for operations that have yet to run
    kInUse,
  };
  enum class Purpose : std::uint8_t { kOperation, kDirectoryLoad };

  // `cost` is the latency of the acquisition. Reservations carry over.
  void begin(Phase phase, Nanos cost, Time now);
  void note_served(Time now) {
    if (phase_ != Phase::kInUse) first_served_ = now;
    phase_ = Phase::kInUse;
    last_served_ = now;
    ++served_;
  }
  void note_in_request(Time now) { last_served_ = now; }
  // The awaited operations will not run soon. Returns false if there were none.
  bool stop_awaiting();
  // Gives the awaited operations their full time again.
  void restart_awaiting(Time now) { awaited_since_ = now; }
  // Each of the operation's `setbacks` doubles the limit of the turn, until all reservations end.
  void reserve(Purpose purpose, unsigned setbacks = 0);
  void unreserve(Purpose purpose);

  // The earliest time to release the lock to `demand`. Later operations may move it.
  Time end(const SharingTuning& tuning, const Demand& demand, unsigned interrupted_loads,
           Pace pace = Pace::kOccasional) const;

  bool has_served() const { return served_ > 0; }
  Time last_served() const { return last_served_; }
  bool reserved() const { return reservations_ > 0; }
  bool loading() const { return loads_ > 0; }

 private:
  Time end_of_stream(const SharingTuning& tuning, const Demand& demand, Nanos usual) const;

  Phase phase_ = Phase::kUnused;
  std::uint32_t served_ = 0;
  std::uint32_t reservations_ = 0, loads_ = 0;  // the first includes the second
  unsigned setbacks_ = 0;
  Time began_{}, awaited_since_{}, first_served_{}, last_served_{};
  Nanos cost_{};
};

}  // namespace etcfs::cluster::locks
