// ArenaOwnership claims and releases arenas. No other class adds one to the allocator or removes
// one.
//
// A claim is a guarded compare-and-swap on arena/<n>, outside the commit stream. From then on only
// the owner's steps change that record, up to and including the step that releases the arena.
#pragma once

#include <cstdint>
#include <mutex>
#include <optional>
#include <set>
#include <span>
#include <string>

#include "block/space/arena_directory.h"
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
  Result<bool> claim(ArenaNo n);
  Result<bool> claim_any();  // tries the cached summaries first
  Result<bool> refresh_and_claim_any();
  Result<void> recover();  // claims the arenas that etcd lists under this node's name
  void release(ArenaNo n);

  // These functions take the lock.
  Result<bool> take_over(std::span<const DeviceRange> ranges);  // see Space
  void claim_to_watermark();
  void claim_unmerged();  // unowned arenas whose freed/ keys wait for an owner

  // Once a minute, searches etcd for such arenas and notes them for claim_unmerged().
  Result<void> find_unmerged();

  // These functions do not block.
  bool claimable(ArenaNo n) const;  // according to the cached summary
  void note_freed_key(ArenaNo n);
  void grow(std::uint64_t fs_blocks);

 private:
  Result<bool> swap_owner(ArenaNo n);
  Result<bool> owned_despite_failure(ArenaNo n, const meta::TxnReply& reply);
  Result<bool> confirm_fully_visible(ArenaNo n);
  Result<void> load(ArenaNo n, const meta::Arena& summary);
  Result<bool> claim_and_merge(ArenaNo n);
  Result<bool> claim_emptiest(std::set<ArenaNo>& tried);
  Result<std::optional<ArenaNo>> next_with_freed_keys(std::string& from) const;
  Result<bool> claim_with_freed_keys(std::set<ArenaNo>& tried);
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
  std::set<ArenaNo> releasing_;  // the release has not committed yet
  std::set<ArenaNo> released_;   // not checked for late freed/ keys yet
  std::set<ArenaNo> unmerged_;   // have freed/ keys, and perhaps no owner
  Time next_search_{};           // of claim_to_watermark()
  Time next_unmerged_search_{};
};

}  // namespace etcfs::block
