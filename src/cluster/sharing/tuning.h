// Every constant of the decisions on how nodes share a family (docs/architecture/sharing.md).
// Safety depends on none of them, and the nodes of a cluster may have different ones.
#pragma once

#include <cstdint>

#include "base/units.h"

namespace etcfs::cluster {

enum class SharingMode : std::uint8_t {
  kAutomatic,
  // Tests and benchmarks force one of these.
  kMove,
  kForward,
};

struct SharingTuning {
  SharingMode mode = SharingMode::kAutomatic;

  // Pauses. A longer gap between two requests ends a run.
  Nanos pause = 3ms;
  unsigned busy_requests = 32;                // without a pause
  Nanos idle_gap = 1ms, busy_idle_gap = 6ms;  // after which a holder gives way to a waiter
  // A busy node that changes the directory this often requests it exclusively.
  unsigned requests_per_change = 256;

  // How long an event counts.
  Nanos recent = 1s;        // the use of a file or of an advisory lock
  Nanos memory = 3s;        // a handoff, a change, or a request to the serving node
  Nanos file_memory = 10s;  // that a file has readers on several nodes

  // The turn of a holder while another node waits.
  Nanos first_turn = 8ms;     // a node that joins needs several turns for its first call
  unsigned age_per_turn = 6;  // turns grow with the duration of the contention
  Nanos turn = 40ms, writers_turn = 100ms;  // the latter if all waiters change the directory
  Nanos round = 250ms;                      // all waiters should get a turn in this time
  Nanos shortest_turn = 20ms, longest_turn = 200ms;
  // A node that streams to a file keeps it for so many handoffs' time, or so many of its absences.
  unsigned turn_per_handoff = 8, turn_per_absence = 2;

  // A release may wait this long for cacheable replies, so names are cached only if the directory
  // stays longer. One such holding vouches for several more.
  Nanos quiet_holding = 50ms;
  unsigned holdings_per_quiet = 4;

  // What moves beyond the request.
  unsigned spread_requests = 3;  // for different files, after which the others follow
  unsigned unchanged_turns = 2;  // after which a writer requests the directory shared again
  unsigned foreign_files = 16;   // that a node requests with the directory
  unsigned late_creates = 8;     // indices that a busy holder keeps
  unsigned dirty_files = 16;     // that a holder writes back for a reader of the directory
  // Reading this much of a page cache again costs about as much as answering a query.
  unsigned bytes_per_answer = 64 * kKiB;

  // Moving the lock or forwarding.
  Nanos window = 200ms;      // of the usage,
  unsigned window_runs = 8;  // unless that has fewer runs
  double bias = 1.15;        // against the estimated cost of the other mode
  double doubt = 4;  // by how much an estimate may be wrong, and work may vary and be the same
  unsigned changes_to_serve = 4;  // recent ones, by all nodes
  double switch_commits = 8;      // the time that a change of mode takes
  double handoffs_per_run = 1.3;
  double trips_per_request = 0.5;  // attribute leases answer the rest
  // After a service or a lock master has failed. The pause doubles each time.
  Nanos first_backoff = 1s, longest_backoff = 64s;
  Nanos review = 25ms;  // the interval of the decisions

  // Within a service.
  Nanos attribute_lease = 1500us;
  unsigned forwarded_writes = 2;  // in a row, after which the node borrows the file
  Nanos loan_idle = 10ms;         // after which an exclusive loan of a closed file goes back

  unsigned lock_changes = 8;  // recent ones, after which a family's advisory locks get a master
};

inline constexpr SharingTuning kShippedTuning;

}  // namespace etcfs::cluster
