// The forwarding policy: when a node offers to serve a family, when the others accept, and when the
// service ends (docs/architecture/forwarding.md). Safety depends on none of it. Nothing here does
// I/O, blocks or reads a clock.
#pragma once

#include <cstddef>
#include <cstdint>

#include "base/units.h"

namespace etcfs::fs::forward {

// Larger transfers move the lock.
inline constexpr std::uint64_t kMaxTransferBytes = 64 * kKiB;
// The counts of Usage and Load cover this long at most.
inline constexpr Nanos kPolicyWindow = 500ms;

// The operations of one thread in one family since its last pause.
struct Run {
  // Counts an operation that begins at `now`. True if a pause precedes it.
  bool add(bool change, Time now);
  bool is_burst() const;

  Time last_end{};
  unsigned operations = 0, changes = 0;
};

// How this node has used a family that other nodes use too.
struct Usage {
  void roll(Time now);  // starts the next window if that is due

  Time window{};
  unsigned handoffs = 0;                          // releases to other nodes
  unsigned grants = 0, other_grants = 0;          // from other nodes; for what cannot be forwarded
  unsigned operations = 0, local_operations = 0;  // that can and cannot be forwarded
  unsigned pauses = 0;
  // The last operation and change that could be forwarded, and the last one in a burst.
  Time used = Time::min(), changed = Time::min(), burst = Time::min();
  Time ended = Time::min();  // the last service, of any node
  unsigned failures = 0;     // consecutive services that did not pay off
};

// What a serving node has seen in the current window.
struct Load {
  Time window{};
  unsigned requests = 0, changes = 0;
  unsigned interruptions = 0;  // releases of any part of the lock
};

enum class Review : std::uint8_t {
  kContinue,
  kUnneeded,  // one node does the work, or nobody changes anything
  kFailed,    // the lock moves too often even so
};

class Policy {
 public:
  // An eager policy serves after any handoff and for as long as there are requests. Tests use it.
  explicit Policy(bool eager) : eager_(eager) {}

  // `pauses`: this node releases the lock because its programs pause, and not because its turn
  // ends.
  bool should_offer(const Usage& usage, bool pauses, Time now) const;
  // For a node that hands the lock to one of `waiters` nodes because its programs pause. With many
  // nodes, the handoffs for should_offer() would take a long time, and slow ones never suffice.
  bool should_try(const Usage& usage, std::size_t waiters, Time now) const;
  bool accepts(const Usage& usage, Time now) const;
  // A burst is faster under the lock, where changes need no commit each.
  bool is_bursting(const Usage& usage, Time now) const;
  // `own` is the serving node's use, and `nodes` the size of the cluster.
  Review review(const Load& load, const Usage& own, std::size_t nodes, Time now) const;
  // Usage::failures after a service that has lasted so long.
  static unsigned failures_after(unsigned failures, Review review, Nanos lasted);

 private:
  const bool eager_;
};

}  // namespace etcfs::fs::forward
