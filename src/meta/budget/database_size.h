// DatabaseSize tells etcd's live records from its history (docs/architecture/etcd-budget.md).
//
// etcd reports only their sum. A cycle therefore notes a revision, waits until that is compacted
// and the size has stopped falling, and subtracts what was written meanwhile. No member blocks.
#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>

#include "base/ids.h"
#include "base/units.h"

namespace etcfs::meta {

struct SizeSample {
  Time asked{};
  std::uint64_t used_bytes = 0, file_bytes = 0, quota_bytes = 0;
  std::uint64_t member = 0;  // each member has its own file
  Revision revision;
  bool alarm = false;
  bool external_compaction = false;                   // the next one may be minutes away
  std::uint64_t configured_quota_bytes = UINT64_MAX;  // a smaller one only ends creation earlier
};

// A compaction goes through the whole database.
inline Nanos compaction_time(std::uint64_t used_bytes) {
  return std::chrono::seconds(1 + used_bytes / (32 * kMiB));
}

class DatabaseSize {
 public:
  void note(const SizeSample& sample);
  // The caller reads at this revision, and calls note_compacted() once etcd refuses that.
  std::optional<Revision> awaited() const;
  void note_compacted();
  void restart_cycle();
  // The largest records that one batch of a compaction can copy have so many bytes together.
  void note_large_records(std::uint64_t bytes) { large_bytes_ = bytes; }
  // The room that copies of so many bytes need beyond what every limit leaves free.
  std::uint64_t copy_room_for(std::uint64_t large_bytes) const;

  const SizeSample& last() const { return last_; }
  std::uint64_t part(double fill) const;  // of the quota
  // Includes the free pages that etcd has failed to reuse, or needs to copy large records.
  std::uint64_t used_bytes() const {
    return last_.used_bytes + std::max(stranded_bytes_, copy_room_bytes_);
  }
  std::uint64_t live_bytes() const { return live_bytes_; }
  // The same, but assumes no history before the first cycle has ended.
  std::uint64_t assumed_live_bytes() const { return assumed_live_bytes_; }
  // The least size since the first sample, an alarm or a defragmentation.
  std::uint64_t initial_bytes() const { return initial_bytes_; }
  bool full() const;  // perhaps only of history, if this node cannot compact
  bool full_of_records() const { return full_of_records_; }

  std::uint64_t cycles() const { return cycles_; }
  Time cycle_begin() const { return cycle_.begin; }
  std::uint64_t cycle_begin_bytes() const { return cycle_.begin_bytes; }

 private:
  struct Cycle {
    Time begin{};
    Revision revision;
    std::uint64_t begin_bytes = 0, trough_bytes = 0, rise_bytes = 0, least_bytes = 0;
    std::optional<Time> end;  // set once the revision is compacted
  };
  bool is_small() const;
  void note_stranded(const SizeSample& before);
  void raise_copy_room();
  void advance_cycle();

  SizeSample last_;
  Cycle cycle_;
  std::uint64_t cycles_ = 0;
  std::uint64_t stranded_bytes_ = 0, live_bytes_ = 0, assumed_live_bytes_ = 0, initial_bytes_ = 0;
  std::uint64_t large_bytes_ = 0, copy_room_bytes_ = 0;
  bool full_of_records_ = false;
  Time last_below_ceiling_{};
};

}  // namespace etcfs::meta
