// DeletionBudget: keeps deletions from filling etcd (docs/architecture/membership.md).
//
// A deletion makes etcd's database grow until the history is compacted. From 75 % of the quota on,
// deletions therefore proceed in portions. A portion uses a part of the room up to the ceiling for
// new records or, once those are refused, up to the quota. The next one begins after a compaction.
// No member blocks.
#pragma once

#include <cstdint>
#include <optional>

#include "base/ids.h"
#include "rt/rt.h"

namespace etcfs::cluster {

class DeletionBudget {
 public:
  struct Measurement {
    std::uint64_t used_bytes = 0, ceiling_bytes = 0, quota_bytes = 0;
    bool full = false;  // new records are refused anyway
    Revision revision;
  };
  void note(const Measurement& measurement);
  bool applies() const;

  // False if the deletion of so many records has to wait.
  bool spend(std::uint64_t records);

  // The revision whose compaction the deletions wait for, if any.
  std::optional<Revision> awaited() const;
  void note_compacted();

 private:
  enum class State {
    kIdle,        // no portion has begun
    kOpen,        // deletions are admitted
    kMeasuring,   // the estimate is used up, and etcd's figure lags behind
    kCompacting,  // the portion is used up
    kShrinking,   // etcd is carrying the compaction out
  };
  void enter(State state);
  bool spend_freely(std::uint64_t bytes);
  std::uint64_t growth() const;
  std::uint64_t next_portion() const;

  Measurement last_;
  State state_ = State::kIdle;
  Time since_{};
  std::uint64_t start_bytes_ = 0, portion_bytes_ = 0, spent_bytes_ = 0;
  std::uint64_t unmeasured_bytes_ = 0;  // admitted outside a portion, and perhaps not in last_ yet
  Revision awaited_;
};

}  // namespace etcfs::cluster
