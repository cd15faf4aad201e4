// Discarder tells a thin-provisioned device which blocks are free, in aligned units.
//
// A node discards only blocks that it could allocate, and withholds them meanwhile. If the node
// dies, fencing therefore covers a discard in flight as it covers a write.
#pragma once

#include <cstdint>
#include <functional>
#include <map>

#include "block/space/block_allocator.h"
#include "block/space/session.h"

namespace etcfs::block {

class Discarder {
 public:
  using Discard = std::function<Result<void>(DeviceRange)>;

  Discarder(const SpaceSession& session, const Geometry& geometry, BlockAllocator& allocator)
      : session_(session), geometry_(geometry), allocator_(allocator) {}

  // `unit_blocks` divides the size of an arena.
  void enable(Discard discard, std::uint64_t unit_blocks);
  bool enabled() const { return discard_ != nullptr; }
  std::uint64_t unit_blocks() const { return unit_blocks_; }
  std::uint64_t completed() const { return completed_; }
  void note_free(DeviceRange part);  // its units are discarded if they are wholly free

  // These functions require the ownership lock, block, and return the number of blocks.
  // Works briefly on the units that have been free for a while. Ends early once `in_the_way()`.
  Result<std::uint64_t> discard_due(const std::function<bool()>& in_the_way);
  Result<std::uint64_t> discard_arena(ArenaNo n);  // all of its noted units

 private:
  using Units = std::map<std::uint64_t, Time>;  // by number: when it was last noted

  Result<std::uint64_t> discard_units(DeviceRange within, Time noted_by,
                                      const std::function<bool()>& stop);
  // Removes the next run of adjacent free units from the list. Empty: this one is not such a unit.
  DeviceRange take_run(Units::iterator& next, Time noted_by);
  DeviceRange blocks_of_unit(std::uint64_t unit) const;
  Result<void> discard(DeviceRange run);

  const SpaceSession& session_;
  const Geometry& geometry_;
  BlockAllocator& allocator_;
  Discard discard_;
  std::uint64_t unit_blocks_ = 1;
  Units units_;
  std::uint64_t completed_ = 0;
};

}  // namespace etcfs::block
