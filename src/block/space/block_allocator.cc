#include "block/space/block_allocator.h"

#include "base/assert.h"

namespace etcfs::block {

OwnedArena& BlockAllocator::at(ArenaNo n) {
  OwnedArena* arena = lookup(n);
  ETCFS_ASSERT(arena != nullptr);
  return *arena;
}

void BlockAllocator::reindex(OwnedArena& arena) {
  OwnedArena::Share share{.free = arena.closed() ? 0 : arena.map.free_blocks(),
                          .unused = arena.unused(),
                          .empty = arena.map.wholly_free() ? 1U : 0U};
  if (arena.takes_allocations()) {
    share.run_bound = arena.map.run_bound();
    share.contiguous = arena.map.contiguous_blocks();
  }
  set_share(arena, share);
}

void BlockAllocator::set_share(OwnedArena& arena, const OwnedArena::Share& share) {
  const OwnedArena::Share old = std::exchange(arena.share, share);
  free_ += share.free - old.free;
  unused_ += share.unused - old.unused;
  empty_ += share.empty - old.empty;
  for (std::size_t i = 0; i < contiguous_.size(); ++i)
    contiguous_[i] += share.contiguous[i] - old.contiguous[i];
  if (share.run_bound == old.run_bound) return;
  by_run_bound_.erase({old.run_bound, arena.number});
  if (share.run_bound > 0) by_run_bound_.emplace(share.run_bound, arena.number);
}

// --- Arenas

void BlockAllocator::add(ArenaNo n, ArenaMap map, Time now) {
  ETCFS_ASSERT(!find(n));
  map.extend(geometry_.visible_span(n).blocks);  // the device may have grown since it was loaded
  map.measure_runs();
  by_number_[n.v] = &arenas_.emplace(n, OwnedArena{n, std::move(map), now, tick_}).first->second;
  reindex(at(n));
}

void BlockAllocator::remove(ArenaNo n) {
  OwnedArena& arena = at(n);
  set_share(arena, {});
  pending_ -= arena.pending;
  unpublished_ -= arena.unpublished;
  if (is_current(arena)) current_ = nullptr;
  for (std::set<ArenaNo>* set : {&closed_, &evacuating_, &holding_}) set->erase(n);
  by_number_[n.v] = nullptr;
  arenas_.erase(n);
}

void BlockAllocator::follow_growth() {
  by_number_.resize(geometry_.arena_count());
  if (arenas_.empty()) return;
  OwnedArena& last = arenas_.rbegin()->second;
  last.map.extend(geometry_.visible_span(last.number).blocks);
  reindex(last);
}

void BlockAllocator::close(ArenaNo n) {
  OwnedArena& arena = at(n);
  ETCFS_ASSERT(!arena.closed() && (arena.damaged || has_spare(arena.map.free_blocks())));
  arena.state = OwnedArena::State::kClosing;
  closed_.insert(n);
  reindex(arena);
}

void BlockAllocator::start_draining(ArenaNo n, std::uint64_t ticket) {
  OwnedArena& arena = at(n);
  if (arena.state != OwnedArena::State::kClosing) return;
  arena.state = OwnedArena::State::kDraining;
  arena.drain_ticket = ticket;
}

void BlockAllocator::stop_draining(ArenaNo n) {
  if (OwnedArena& arena = at(n); arena.closed()) arena.state = OwnedArena::State::kClosing;
}

void BlockAllocator::reopen(OwnedArena& arena) {
  if (!arena.closed() || arena.damaged) return;
  arena.state = OwnedArena::State::kOpen;
  closed_.erase(arena.number);
  reindex(arena);
}

void BlockAllocator::reopen_all() {
  for (auto next = closed_.begin(); next != closed_.end();) reopen(at(*next++));
}

void BlockAllocator::mark_damaged(ArenaNo n) {
  OwnedArena& arena = at(n);
  arena.damaged = true;
  if (!arena.closed()) close(n);
}

void BlockAllocator::start_evacuating(ArenaNo n) {
  at(n).evacuating = true;
  evacuating_.insert(n);
  reindex(at(n));
}

std::uint64_t BlockAllocator::stop_evacuating() {
  std::uint64_t empty = 0;
  for (const ArenaNo n : std::exchange(evacuating_, {})) {
    OwnedArena& arena = at(n);
    arena.evacuating = false;
    reindex(arena);
    if (arena.map.published_blocks() == 0) ++empty;
  }
  return empty;
}

// --- Snapshots

void BlockAllocator::set_pins(ArenaNo n, const ArenaPins& pins, PinUpdate update) {
  OwnedArena& arena = at(n);
  const std::uint64_t before = arena.map.free_blocks();
  if (update == PinUpdate::kAdd) {
    for (const DeviceRange range : pins.ranges) arena.map.pin(range);
  } else {
    arena.map.set_pins(pins.ranges);
  }
  if (update == PinUpdate::kReplaceWithHolds) {
    if (!pins.creation || pins.creation->at_r) drop_holds(n);
    if (pins.creation) {
      arena.lacks_pins_of = pins.creation->volume;
      arena.hold = pins.creation->at_r ? Hold::kPublished : Hold::kFreed;
      holding_.insert(n);
      if (pins.creation->at_r)
        for (const DeviceRange range : *pins.creation->at_r) arena.map.hold(range);
    }
  }
  end_pin_change(arena, before);
}

// An arena may still hold the published blocks for an earlier snapshot, which does not suffice.
void BlockAllocator::set_hold(Hold hold) {
  hold_ = hold;
  if (hold == Hold::kFreed)
    for (const ArenaNo n : holding_) at(n).hold = hold;
}

void BlockAllocator::drop_holds(ArenaNo n) {
  OwnedArena& arena = at(n);
  const std::uint64_t before = arena.map.free_blocks();
  arena.map.drop_holds();
  arena.hold = Hold::kNothing;
  arena.lacks_pins_of.reset();
  holding_.erase(n);
  end_pin_change(arena, before);
}

void BlockAllocator::end_pin_change(OwnedArena& arena, std::uint64_t free_before) {
  reindex(arena);
  if (on_free_ && arena.map.free_blocks() > free_before) on_free_(arena.map.span());
}

// Each block that was published at R is still published, or has been held since it was freed.
void BlockAllocator::begin_hold(OwnedArena& arena) {
  if (arena.hold >= hold_) return;
  if (hold_ == Hold::kPublished) arena.map.hold_published();
  arena.hold = hold_;
  holding_.insert(arena.number);
}

// --- Blocks

void BlockAllocator::unreserve(std::uint64_t blocks) {
  ETCFS_ASSERT(blocks <= reserved_);
  reserved_ -= blocks;
}

std::vector<DeviceRange> BlockAllocator::allocate(std::uint64_t blocks, std::uint64_t near,
                                                  std::size_t max_ranges) {
  ETCFS_ASSERT(blocks > 0 && blocks <= reserved_ && has_spare(0));
  std::vector<DeviceRange> ranges;
  std::uint64_t left = blocks;
  while (left > 0 && ranges.size() < max_ranges) {
    DeviceRange part = take_near(left, near);
    if (part.blocks == 0) part = take_anywhere(left);
    OwnedArena& arena = at(geometry_.arena_of(part.block));
    arena.unpublished += part.blocks;
    arena.last_used = tick_;
    reindex(arena);
    left -= part.blocks;
    near = part.end();  // the run may continue in the next arena
    append_range(ranges, part);
  }
  reserved_ -= blocks - left;
  unpublished_ += blocks - left;
  return ranges;
}

std::uint64_t BlockAllocator::last_free_block(std::uint64_t near) const {
  if (near == 0) return 0;  // as for allocate(), this means anywhere
  const OwnedArena* const current = current_;
  for (const OwnedArena* arena : {find(geometry_.arena_of(near)), current})
    if (arena && arena->takes_allocations() && arena->map.free_blocks() > 0)
      return arena->map.last_free_block();
  return 0;
}

DeviceRange BlockAllocator::take_near(std::uint64_t blocks, std::uint64_t near) {
  if (near == 0 || near >= geometry_.visible_blocks()) return {};
  OwnedArena* arena = lookup(geometry_.arena_of(near));
  if (!arena || !arena->takes_allocations() || !arena->map.is_free(near)) return {};
  const std::uint64_t least = std::min(blocks, kLongRunBlocks);
  if (blocks >= kLargeRequestBlocks && arena->map.free_run(near, least) < least) return {};
  return arena->map.take_at(near, blocks);
}

// Takes a run of `blocks` if any arena has one, and otherwise the longest run. The arena with the
// shortest sufficient runs goes first, so that empty ones stay empty for as long as possible.
DeviceRange BlockAllocator::take_anywhere(std::uint64_t blocks) {
  if (by_run_bound_.empty()) stop_evacuating();
  while (true) {
    ETCFS_ASSERT(!by_run_bound_.empty());
    const std::uint64_t length = std::min(blocks, by_run_bound_.rbegin()->first);
    if (!current_ || current_->share.run_bound < length)
      current_ = &at(by_run_bound_.lower_bound({length, ArenaNo{0}})->second);
    if (const DeviceRange run = current_->map.take_run(length); run.blocks > 0) return run;
    reindex(*current_);  // the search has lowered its bound
  }
}

OwnedArena& BlockAllocator::leave_unpublished(DeviceRange part) {
  OwnedArena& arena = at(geometry_.arena_of(part.block));
  ETCFS_ASSERT(arena.unpublished >= part.blocks);
  arena.unpublished -= part.blocks;
  unpublished_ -= part.blocks;
  return arena;
}

void BlockAllocator::enter_pending(OwnedArena& arena, std::uint64_t blocks) {
  arena.pending += blocks;
  pending_ += blocks;
  arena.last_used = tick_;
  reindex(arena);
}

void BlockAllocator::unallocate(std::span<const DeviceRange> ranges) {
  geometry_.for_each_part(ranges, [&](ArenaNo, DeviceRange part) {
    OwnedArena& arena = leave_unpublished(part);
    arena.map.give_back(part);  // at once, because no read has ever used these blocks
    reopen(arena);              // the reservation depends on them
    reindex(arena);
    reserved_ += part.blocks;
  });
}

void BlockAllocator::adopt(DeviceRange part) {
  OwnedArena& arena = at(geometry_.arena_of(part.block));
  arena.map.adopt(part);
  arena.unpublished += part.blocks;
  unpublished_ += part.blocks;
  reindex(arena);
}

void BlockAllocator::abandon(DeviceRange part) {
  enter_pending(leave_unpublished(part), part.blocks);
}

void BlockAllocator::publish(DeviceRange part) {
  OwnedArena& arena = leave_unpublished(part);
  begin_hold(arena);
  arena.map.publish(part);
  reindex(arena);
  arena.last_used = tick_;
}

bool BlockAllocator::unpublish(DeviceRange part) {
  OwnedArena& arena = at(geometry_.arena_of(part.block));
  if (!arena.map.all_published(part)) return false;
  begin_hold(arena);
  if (arena.hold == Hold::kFreed) arena.map.hold(part);
  arena.map.unpublish(part);
  enter_pending(arena, part.blocks);
  return true;
}

void BlockAllocator::reclaim(DeviceRange part) {
  leave_pending(part);
  if (on_free_) on_free_(part);
}

void BlockAllocator::leave_pending(DeviceRange part) {
  OwnedArena& arena = at(geometry_.arena_of(part.block));
  ETCFS_ASSERT(arena.pending >= part.blocks);
  arena.pending -= part.blocks;
  pending_ -= part.blocks;
  arena.map.give_back(part);
  reindex(arena);
}

void BlockAllocator::set_unwritten(DeviceRange range, bool unwritten) {
  geometry_.for_each_part({&range, 1}, [&](ArenaNo n, DeviceRange part) {
    if (OwnedArena* arena = lookup(n)) arena->map.set_unwritten(part, unwritten);
  });
}

// --- Device access

bool BlockAllocator::may_overwrite(DeviceRange range, Data data) const {
  if (range.blocks == 0 || range.block < kIdentityBlocks ||
      range.end() > geometry_.visible_blocks())
    return false;
  const auto accepts = [data](const OwnedArena* arena) {
    if (!arena || arena->damaged) return false;
    return data == Data::kNew ? !arena->closed() : arena->state != OwnedArena::State::kDraining;
  };
  bool all = true;
  geometry_.for_each_part({&range, 1},
                          [&](ArenaNo n, DeviceRange) { all = all && accepts(find(n)); });
  return all;
}

bool BlockAllocator::is_published(DeviceRange range) const {
  bool all = true;
  geometry_.for_each_part({&range, 1}, [&](ArenaNo n, DeviceRange part) {
    all = all && find(n) && find(n)->map.all_published(part);
  });
  return all;
}

bool BlockAllocator::is_damaged(DeviceRange range) const {
  bool any = false;
  geometry_.for_each_part(
      {&range, 1}, [&](ArenaNo n, DeviceRange) { any = any || (find(n) && find(n)->damaged); });
  return any;
}

bool BlockAllocator::is_discardable(DeviceRange part) const {
  const OwnedArena* arena = find(geometry_.arena_of(part.block));
  return arena && !arena->damaged && arena->map.free_run(part.block, part.blocks) == part.blocks;
}

// The arena does not count as used, so that it still becomes idle.
void BlockAllocator::begin_discard(DeviceRange part) {
  OwnedArena& arena = at(geometry_.arena_of(part.block));
  ETCFS_ASSERT(is_discardable(part) && (arena.closed() || has_spare(part.blocks)));
  arena.map.withdraw(part);
  reindex(arena);
  arena.pending += part.blocks;
  pending_ += part.blocks;
}

void BlockAllocator::begin_write(DeviceRange range) {
  geometry_.for_each_part({&range, 1}, [&](ArenaNo n, DeviceRange) {
    OwnedArena& arena = at(n);
    ++arena.writes;
    arena.last_used = tick_;
  });
}

void BlockAllocator::end_write(DeviceRange range) {
  ++completed_writes_;
  geometry_.for_each_part({&range, 1}, [&](ArenaNo n, DeviceRange) {
    if (OwnedArena* arena = lookup(n)) --arena->writes;  // an unmount may have removed it
  });
}

}  // namespace etcfs::block
