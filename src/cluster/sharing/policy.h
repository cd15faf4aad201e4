// SharingPolicy: the decisions on how to share a family (docs/architecture/sharing.md). Safety
// depends on none of them. Nothing here does I/O, blocks or reads a clock.
#pragma once

#include <span>

#include "cluster/lock_client.h"
#include "cluster/sharing/history.h"

namespace etcfs::cluster {

// One holding of a directory, in any modes.
struct Holding {
  Time since{};
  std::uint64_t served = 0;  // operations in the family
};

// As this node has measured them.
struct Latencies {
  Nanos commit{}, round_trip{};
};

// A node that uses the family.
struct Sharer {
  Usage usage;
  // Its requests per second for which another node would have had the lock. Only the serving node
  // can tell.
  double conflicts = 0;
};

class SharingPolicy {
 public:
  explicit SharingPolicy(const SharingTuning& tuning) : t_(tuning) {}

  // --- While the lock moves

  // True shortly after two handoffs in quick succession.
  bool is_contended(const FamilyHistory& h, Time now) const;
  // The same for losses of the directory, unless they leave a busy node long quiet periods.
  bool are_names_contended(const FamilyHistory& h, const Holding& holding, Time now) const;
  Nanos age_of_contention(const FamilyHistory& h, Time now) const;
  // Whether peers request the files one after another, so that the others are likely to follow.
  bool is_spreading(const FamilyHistory& h) const {
    return h.distinct_requests >= t_.spread_requests;
  }
  // True if the node's processes change the directory often and without pauses.
  bool is_steady(const FamilyHistory& h, Time now) const;
  // True if they also use files that other nodes have had. Taking those one by one would cost a
  // handoff each, so the idle files move together with the directory.
  bool moves_whole(const FamilyHistory& h, Time now) const;
  // The locks to request when an operation needs the directory lock in this mode.
  LockModes widen(const FamilyHistory& h, LockMode mode, Time now) const;
  // An operation is about to wait for `need`, and the node has `usable`. Adjusts the need.
  void complete(const FamilyHistory& h, LockNeed& need, const LockModes& usable, Time now) const;

  // --- Moving the lock or forwarding
  // The first of `nodes` is the one that serves, or would. A gain is the mean logarithm of the
  // nodes' speedups, so that no node's speed is worth the starvation of the others.

  // At a handoff to one of `waiters` nodes: whether to ask the `members` for their usage.
  bool should_ask(const FamilyHistory& h, std::size_t waiters, std::size_t members, Time now) const;
  // Both compare the nodes' measurements of the two modes. For a node that has none of the other
  // mode, they estimate its cost. An old service doubts that estimate.
  // `age` is that of the contention, or of the service.
  bool should_serve(std::span<const Sharer> nodes, const Latencies& latencies, Nanos age) const;
  double gain_of_moving(std::span<const Sharer> nodes, const Latencies& latencies, Nanos age) const;
  // A service ends when the gains that it has forgone add up to this.
  Nanos switch_time(const Latencies& latencies) const;
  // Or when no two nodes have conflicted for this long.
  Nanos patience(const Latencies& latencies) const;
  // After a service that has failed, or that has only been the slower mode.
  void back_off(FamilyHistory& h, bool for_speed, const Latencies& latencies, Time now) const;
  // For a write that could be forwarded.
  bool should_borrow(const FamilyHistory& h, Time now) const {
    return h.writes >= t_.forwarded_writes && h.streak.idle_time(now) <= t_.idle_gap;
  }

 private:
  // In a service, a request for more than the operation needs would take the directory away.
  bool is_writer(const FamilyHistory& h, Time now) const {
    return !h.served && h.changed != Time{} && now < h.changed + t_.memory;
  }

  const SharingTuning& t_;
};

}  // namespace etcfs::cluster
