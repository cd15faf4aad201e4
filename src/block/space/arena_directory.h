// ArenaDirectory is this node's view of all arenas in the cluster: their summaries (arena/<n>) as
// last read, which of them are quarantined, and the free space that follows from both.
//
// A record only moves forward in time, wherever the news comes from. It may be out of date, so each
// change of an arena that is not loaded compares its revision.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "block/space.h"
#include "block/space/block_allocator.h"
#include "block/space/session.h"
#include "block/summary_scan.h"

namespace etcfs::block {

class ArenaDirectory {
 public:
  struct Record {  // an absent key means an unowned, empty arena
    meta::Arena summary;
    Revision modified;
    std::uint64_t stored_unavailable = 0;  // at that revision; set_unowned() anticipates a commit
    bool loaded = false;                   // the allocator has the arena
  };
  using Owner = std::pair<NodeName, Epoch>;
  struct Holdings {
    std::uint64_t arenas = 0, free_blocks = 0;
  };

  ArenaDirectory(const SpaceSession& session, const Geometry& geometry,
                 const BlockAllocator& allocator)
      : session_(session), geometry_(geometry), allocator_(allocator) {
    follow_growth();
  }

  // Both block. The first transfers only changed summaries, but etcd looks at all of them.
  Result<void> refresh();
  Result<void> refresh(std::set<ArenaNo> arenas);
  void apply(ArenaNo n, const meta::KeyValue& stored);
  void apply(ArenaNo n, const meta::RangeReply& reply);  // of a read of its key
  void apply(const meta::WatchBatch& batch);             // of a watch that began at revision()
  void set_loaded(ArenaNo n);
  void set_unowned(ArenaNo n, const meta::Arena& counts);
  void follow_growth();

  bool loaded() const { return revision_ != Revision{}; }
  Revision revision() const { return revision_; }  // no record is older
  Time refreshed_at() const { return refreshed_at_; }
  std::uint64_t stored_records() const { return stored_records_; }
  const Record& record(ArenaNo n) const { return records_[n.v]; }
  const std::map<Owner, Holdings>& owners() const { return owners_; }  // without loaded arenas
  Result<std::set<Owner>> read_owners();                               // the same after a refresh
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
  std::uint64_t empty_arenas() const { return empty_ + allocator_.empty_arenas(); }
  std::uint64_t retained_blocks() const { return retained_; }  // by the cached summaries

 private:
  struct FreeCount {
    std::uint64_t blocks = 0;
    std::vector<bool> obtainable;  // by arena number
  };

  enum class Patience { kBrief, kUnlimited };
  // Also enters the changed summaries into `unavailable`, which is by arena number.
  Result<Revision> read_changes(Patience patience,
                                std::vector<std::uint64_t>* unavailable = nullptr);
  void replace(ArenaNo n, Record record);
  void tally(ArenaNo n, bool add);
  FreeCount count_summaries(std::span<const std::uint64_t> unavailable) const;
  Result<void> count_freed(Revision at, std::uint64_t enough, FreeCount& count) const;

  const SpaceSession& session_;
  const Geometry& geometry_;
  const BlockAllocator& allocator_;
  std::vector<Record> records_;
  std::map<ArenaNo, meta::KeyValue> beyond_end_;  // until this node sees the device grow
  // Sums over the records. `counted_` is the geometry that they assume.
  Geometry counted_{geometry_};
  std::map<Owner, Holdings> owners_;
  std::uint64_t free_ = 0, empty_ = 0;  // without loaded arenas
  std::uint64_t retained_ = 0, stored_records_ = 0;
  Revision revision_;
  Time refreshed_at_{}, totals_requested_at_{};
  std::set<ArenaNo> damaged_;
  std::set<Epoch> ended_epochs_;
};

}  // namespace etcfs::block
