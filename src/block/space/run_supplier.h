// RunSupplier claims arenas before large requests have to be split. A node's own arenas can have
// plenty of free blocks, and yet no long run. It takes only unowned arenas and never fails a write.
#pragma once

#include <array>

#include "block/space/arena_ownership.h"

namespace etcfs::block {

class RunSupplier {
 public:
  RunSupplier(Wakeup& wakeup, const Geometry& geometry, const BlockAllocator& allocator,
              ArenaDirectory& directory, const RequestQueue& queue, ArenaOwnership& ownership)
      : wakeup_(wakeup),
        geometry_(geometry),
        allocator_(allocator),
        directory_(directory),
        queue_(queue),
        ownership_(ownership) {}

  void note_request(std::uint64_t blocks);  // a reservation or an allocation
  // Waits a limited time until long runs cover the reservations, if a claim could bring that about.
  void await_runs();
  bool needs(const OwnedArena& arena) const;  // its release would cause a claim
  void supply();                              // claims one arena at most; takes the ownership lock

 private:
  bool lacks_runs(std::uint64_t margin) const;
  std::uint64_t margin() const { return allocator_.low_watermark() / 2; }
  std::uint64_t least_free() const { return geometry_.arena_blocks() / 8; }

  Wakeup& wakeup_;
  const Geometry& geometry_;
  const BlockAllocator& allocator_;
  ArenaDirectory& directory_;
  const RequestQueue& queue_;
  ArenaOwnership& ownership_;
  Time wanted_until_{}, no_wait_until_{};
  std::array<Time, ContiguousBlocks{}.size()> exhausted_until_{};  // a claim brought no such runs
  rt::Condition attempted_;
};

}  // namespace etcfs::block
