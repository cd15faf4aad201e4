// ArenaOwnership claims and releases arenas. No other class adds one to the allocator or removes
// one.
//
// A claim is a guarded compare-and-swap on arena/<n>, outside the commit stream. From then on only
// the owner's steps change that record, up to and including the step that releases the arena.
//
// An *inherited* arena belongs to this epoch in etcd, but only an earlier process had loaded it. It
// is claimed when it is needed, and otherwise released soon after the start.
#pragma once

#include <cstdint>
#include <mutex>
#include <optional>
#include <set>
#include <span>
#include <string>

#include "block/space/arena_directory.h"
#include "block/space/arena_records.h"
#include "block/space/block_allocator.h"
#include "block/space/free_map_store.h"
#include "block/space/freed_inbox.h"
#include "block/space/request_queue.h"
#include "block/space/session.h"

namespace etcfs::block {

class ArenaOwnership {
 public:
  ArenaOwnership(const SpaceSession& session, Wakeup& wakeup, Geometry& geometry,
                 BlockAllocator& allocator, ArenaDirectory& directory, FreeMapStore& maps,
                 FreedInbox& inbox, const RequestQueue& queue)
      : session_(session),
        wakeup_(wakeup),
        geometry_(geometry),
        allocator_(allocator),
        directory_(directory),
        maps_(maps),
        inbox_(inbox),
        queue_(queue) {}

  // Only the holder of this lock changes the set of owned arenas. Blocks.
  [[nodiscard]] std::lock_guard<rt::Mutex> lock() { return std::lock_guard(mutex_); }

  // These functions require the lock. Claims block, and return whether they got an arena.
  Result<bool> claim(ArenaNo n) { return claim_each({n}); }
  Result<bool> claim_each(std::set<ArenaNo> arenas);  // those that are claimable
  Result<std::optional<ArenaNo>> claim_emptiest(std::uint64_t least_free);
  Result<bool> claim_any();  // tries the cached summaries first
  Result<bool> refresh_and_claim_any();
  Result<void> recover();  // inherits the arenas that etcd lists under this node's name
  void release(ArenaNo n);
  void release_inherited(std::size_t most);
  void release_inherited(ArenaNo n);  // if it is inherited

  // These functions take the lock.
  Result<bool> take_over(std::span<const DeviceRange> ranges);  // see Space
  Result<bool> claim_inherited(std::span<const DeviceRange> ranges);
  void claim_to_watermark();
  void claim_unmerged();  // unowned arenas whose freed/ keys wait for an owner

  // Once a minute, searches etcd for such arenas and notes them for claim_unmerged().
  Result<void> find_unmerged();

  // These functions do not block.
  bool owns(ArenaNo n) const { return allocator_.find(n) != nullptr; }
  bool is_releasing(ArenaNo n) const { return releasing_.contains(n); }
  bool claimable(ArenaNo n) const;  // according to the cached summary
  std::optional<ArenaNo> find_emptiest(std::uint64_t least_free,
                                       const std::set<ArenaNo>& except = {}) const;
  const std::set<ArenaNo>& inherited() const { return inherited_; }
  void note_freed_key(ArenaNo n);
  void grow(std::uint64_t fs_blocks);

 private:
  // Returns the arenas that belong to this epoch afterwards.
  Result<std::vector<ArenaNo>> swap_owners(std::vector<ArenaNo> arenas);
  Result<void> try_swap(std::span<const ArenaNo> arenas);
  Result<bool> claim_batch(std::vector<ArenaNo> arenas);
  Result<bool> confirm_fully_visible(ArenaNo n);
  bool load(ArenaRecords records, const meta::Arena& summary);
  Result<bool> claim_and_merge(ArenaNo n);
  Result<std::optional<ArenaNo>> next_with_freed_keys(std::string& from) const;
  Result<bool> claim_with_freed_keys();
  Result<void> check_released();
  void store_unowned(ArenaNo n, const meta::Arena& counts);

  const SpaceSession& session_;
  Wakeup& wakeup_;
  Geometry& geometry_;
  BlockAllocator& allocator_;
  ArenaDirectory& directory_;
  FreeMapStore& maps_;
  FreedInbox& inbox_;
  const RequestQueue& queue_;
  rt::Mutex mutex_;
  std::set<ArenaNo> inherited_;
  std::set<ArenaNo> releasing_;  // the release has not committed yet
  std::set<ArenaNo> released_;   // not checked for late freed/ keys yet
  std::set<ArenaNo> unmerged_;   // have freed/ keys, and perhaps no owner
  Time next_search_{};           // of claim_to_watermark()
  Time next_unmerged_search_{}, next_unmerged_claim_{};
};

}  // namespace etcfs::block
