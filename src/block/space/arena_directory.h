// ArenaDirectory is this node's view of all arenas in the cluster: their summaries (arena/<n>) as
// last read, which of them are quarantined, and the free space that follows from both.
#pragma once

#include <cstdint>
#include <set>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "block/space.h"
#include "block/space/block_allocator.h"
#include "block/space/session.h"

namespace etcfs::block {

class ArenaDirectory {
 public:
  struct Record {  // an absent key means an unowned, empty arena
    meta::Arena summary;
    Revision modified;
  };

  ArenaDirectory(const SpaceSession& session, const Geometry& geometry,
                 const BlockAllocator& allocator)
      : session_(session),
        geometry_(geometry),
        allocator_(allocator),
        records_(geometry.arena_count()) {}

  Result<void> refresh();  // blocks
  void follow_growth() { records_.resize(geometry_.arena_count()); }
  bool loaded() const { return loaded_; }
  Time refreshed_at() const { return refreshed_at_; }
  std::span<const Record> records() const { return records_; }
  const Record& record(ArenaNo n) const { return records_[n.v]; }
  void update(ArenaNo n, Record record) { records_[n.v] = std::move(record); }
  void set_unowned(ArenaNo n, const meta::Arena& counts) {
    records_[n.v].summary = {{}, {}, counts.used_blocks, counts.retained_blocks};
  }
  std::uint64_t free_blocks(ArenaNo n) const;

  // Sets the earlier epochs of this node whose device writes have provably ended.
  void set_ended_epochs(std::span<const Epoch> epochs) {
    ended_epochs_ = {epochs.begin(), epochs.end()};
  }
  // The owner is dead, but its writes may still reach the device.
  bool awaits_fencing(const meta::Arena& summary) const;

  // The records of a damaged arena contradict each other or do not decode. Its map may show file
  // data as free, so no node allocates or discards there until fsck has rebuilt it.
  void report_damage(ArenaNo n, std::string_view problem);
  const std::set<ArenaNo>& damaged() const { return damaged_; }

  // See the functions of the same names in Space.
  Result<SpaceTotals> totals();
  Result<SpaceTotals> cached_totals() const;
  Result<bool> cluster_has_free(std::uint64_t blocks);
  std::uint64_t empty_arenas() const;
  std::uint64_t retained_blocks() const;  // for snapshots, by the cached summaries

 private:
  struct FreeCount {
    std::uint64_t blocks = 0;
    std::vector<bool> obtainable;  // by arena number
  };

  meta::RangeOp all_summaries() const { return prefix_range(session_.keys().all("arena")); }
  void apply(const meta::RangeReply& summaries, Time requested_at);
  FreeCount count_summaries(const meta::RangeReply& summaries) const;
  Result<void> count_freed(Revision at, std::uint64_t enough, FreeCount& count) const;

  const SpaceSession& session_;
  const Geometry& geometry_;
  const BlockAllocator& allocator_;
  std::vector<Record> records_;
  bool loaded_ = false;
  Revision revision_;
  Time refreshed_at_{}, totals_requested_at_{};
  std::set<ArenaNo> damaged_;
  std::set<Epoch> ended_epochs_;
};

}  // namespace etcfs::block
