#include "block/space/block_allocator.h"

#include "base/assert.h"

namespace etcfs::block {

OwnedArena& BlockAllocator::at(ArenaNo n) {
  OwnedArena* arena = lookup(n);
  ETCFS_ASSERT(arena != nullptr);
  return *arena;
}

// --- Arenas

void BlockAllocator::add(ArenaNo n, ArenaMap map, Time now) {
  ETCFS_ASSERT(!find(n));
  free_ += map.free_blocks();
  by_number_[n.v] = &arenas_.emplace(n, OwnedArena{n, std::move(map), now, tick_}).first->second;
  follow_growth();  // the device may have grown while the map was loaded
}

void BlockAllocator::remove(ArenaNo n) {
  const OwnedArena& arena = at(n);
  if (!arena.closed()) free_ -= arena.map.free_blocks();
  pending_ -= arena.pending;
  unpublished_ -= arena.unpublished;
  if (is_current(arena)) current_ = nullptr;
  by_number_[n.v] = nullptr;
  arenas_.erase(n);
}

void BlockAllocator::follow_growth() {
  by_number_.resize(geometry_.arena_count());
  for (auto& [n, arena] : arenas_) {
    const std::uint64_t had = arena.map.span().blocks, blocks = geometry_.visible_span(n).blocks;
    if (blocks <= had) continue;
    arena.map.extend(blocks);
    if (!arena.closed()) free_ += blocks - had;
  }
}

void BlockAllocator::close(ArenaNo n) {
  OwnedArena& arena = at(n);
  ETCFS_ASSERT(!arena.closed() && (arena.damaged || has_spare(arena.map.free_blocks())));
  arena.state = OwnedArena::State::kClosing;
  free_ -= arena.map.free_blocks();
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
  free_ += arena.map.free_blocks();
}

void BlockAllocator::reopen_all() {
  for (auto& [n, arena] : arenas_) reopen(arena);
}

void BlockAllocator::mark_damaged(ArenaNo n) {
  OwnedArena& arena = at(n);
  arena.damaged = true;
  if (!arena.closed()) close(n);
}

std::uint64_t BlockAllocator::stop_evacuating() {
  std::uint64_t empty = 0;
  for (auto& [n, arena] : arenas_)
    if (std::exchange(arena.evacuating, false) && arena.map.published_blocks() == 0) ++empty;
  return empty;
}

void BlockAllocator::set_pins(ArenaNo n, std::span<const DeviceRange> ranges, bool partial) {
  OwnedArena& arena = at(n);
  const std::uint64_t before = arena.map.free_blocks();
  if (!arena.closed()) free_ -= before;
  arena.withholds = partial;
  if (partial) {
    for (const DeviceRange range : ranges) arena.map.pin(range);
  } else {
    arena.map.set_pins(ranges);
  }
  if (!arena.closed()) free_ += arena.map.free_blocks();
  if (on_free_ && arena.map.free_blocks() > before) on_free_(arena.map.span());
}

// --- Blocks

void BlockAllocator::unreserve(std::uint64_t blocks) {
  ETCFS_ASSERT(blocks <= reserved_);
  reserved_ -= blocks;
}

std::vector<DeviceRange> BlockAllocator::allocate(std::uint64_t blocks, std::uint64_t near) {
  ETCFS_ASSERT(blocks > 0 && blocks <= reserved_ && has_spare(0));
  std::vector<DeviceRange> ranges;
  for (std::uint64_t left = blocks; left > 0;) {
    DeviceRange part = take_near(left, near);
    if (part.blocks == 0) part = take_anywhere(left);
    OwnedArena& arena = at(geometry_.arena_of(part.block));
    arena.unpublished += part.blocks;
    arena.last_used = tick_;
    left -= part.blocks;
    near = part.end();  // the run may continue in the next arena
    append_range(ranges, part);
  }
  reserved_ -= blocks;
  free_ -= blocks;
  unpublished_ += blocks;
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
  return arena->map.take_at(near, blocks);
}

// Takes a run of `blocks` if any arena has one, and otherwise the longest run.
DeviceRange BlockAllocator::take_anywhere(std::uint64_t blocks) {
  const auto usable = [](const OwnedArena& arena) {
    return arena.takes_allocations() && arena.map.free_blocks() > 0;
  };
  if (current_ && usable(*current_))
    if (const DeviceRange run = current_->map.take_run(blocks); run.blocks > 0) return run;
  for (const bool empty : {false, true}) {  // empty arenas stay empty for as long as possible
    for (auto& [n, arena] : arenas_) {
      if (is_current(arena) || arena.map.wholly_free() != empty || !usable(arena)) continue;
      const DeviceRange run = arena.map.take_run(blocks);
      if (run.blocks == 0) continue;
      current_ = &arena;
      return run;
    }
  }
  OwnedArena* best = nullptr;
  for (auto& [n, arena] : arenas_)
    if (usable(arena) && (!best || arena.map.run_bound() > best->map.run_bound())) best = &arena;
  if (!best) {
    const auto evacuating = [](const auto& item) { return item.second.evacuating; };
    ETCFS_ASSERT(std::any_of(arenas_.begin(), arenas_.end(), evacuating));
    stop_evacuating();
    return take_anywhere(blocks);
  }
  current_ = best;
  return best->map.take_longest(blocks);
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
}

// Every used block becomes allocatable again through this function.
void BlockAllocator::make_free(OwnedArena& arena, DeviceRange part) {
  const std::uint64_t before = arena.map.free_blocks();
  arena.map.give_back(part);
  if (!arena.closed()) free_ += arena.map.free_blocks() - before;
}

void BlockAllocator::unallocate(std::span<const DeviceRange> ranges) {
  geometry_.for_each_part(ranges, [&](ArenaNo, DeviceRange part) {
    OwnedArena& arena = leave_unpublished(part);
    make_free(arena, part);  // at once, because no read has ever used these blocks
    reopen(arena);           // the reservation depends on them
    reserved_ += part.blocks;
  });
}

void BlockAllocator::abandon(DeviceRange part) {
  enter_pending(leave_unpublished(part), part.blocks);
}

void BlockAllocator::publish(DeviceRange part) {
  OwnedArena& arena = leave_unpublished(part);
  arena.map.publish(part);
  arena.last_used = tick_;
}

bool BlockAllocator::unpublish(DeviceRange part) {
  OwnedArena& arena = at(geometry_.arena_of(part.block));
  if (!arena.map.all_published(part)) return false;
  if (arena.withholds) arena.map.pin(part);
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
  make_free(arena, part);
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
  if (!arena.closed()) free_ -= part.blocks;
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
