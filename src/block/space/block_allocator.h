// BlockAllocator tracks every block in the arenas that this node owns. It does no I/O, reads no
// clock and never blocks.
//
//   free --allocate--> unpublished --publish--> published --unpublish--> pending --reclaim--> free
//
// unallocate() makes an unpublished block free, and abandon() makes it pending. etcd stores only
// which blocks are published, so a crash frees all others.
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <utility>
#include <vector>

#include "base/units.h"
#include "block/arena.h"
#include "block/space/geometry.h"

namespace etcfs::block {

// What an arena withholds for the snapshot that is being created. R is that snapshot's revision.
enum class Hold {
  kNothing,
  kFreed,      // every block that is freed, because R is not known
  kPublished,  // at least the blocks that were published at R
};

// What snapshots need of an arena.
struct ArenaPins {
  struct Creation {
    VolumeId volume;                               // 0: all volumes
    std::optional<std::vector<DeviceRange>> at_r;  // the published blocks, if R is known
  };
  std::vector<DeviceRange> ranges;
  std::optional<Creation> creation;  // whose pins may be missing
};

// Only BlockAllocator changes an OwnedArena. References are valid until remove().
struct OwnedArena {
  enum class State {
    kOpen,
    kClosing,   // takes no new data, but buffered data may still be written in place
    kDraining,  // waits only for device requests older than drain_ticket
  };

  ArenaNo number;
  ArenaMap map;
  Time claimed_at{};
  std::uint64_t last_used = 0;  // tick
  State state = State::kOpen;
  std::uint64_t drain_ticket = 0;
  std::uint64_t unpublished = 0, pending = 0;  // blocks
  std::uint64_t writes = 0;                    // in flight
  bool evacuating = false;                     // gets allocations only if no other arena has room
  bool damaged = false;                        // quarantined: never reopens and takes no writes

  Hold hold = Hold::kNothing;
  // The arena was loaded during the creation of a snapshot of this volume, and may lack its pins.
  std::optional<VolumeId> lacks_pins_of;

  // The arena's part in the allocator's sums and index.
  struct Share {
    std::uint64_t free = 0, unused = 0, empty = 0, run_bound = 0;
    ContiguousBlocks contiguous{};
  } share;

  bool closed() const { return state != State::kOpen; }
  bool takes_allocations() const { return !closed() && !evacuating; }
  bool busy() const { return unpublished != 0 || pending != 0 || writes != 0; }
  // Free now, or once pending frees have completed.
  std::uint64_t unused() const {
    const std::uint64_t blocks = map.unpublished_blocks() - unpublished;
    return blocks - std::min(blocks, map.retained_blocks());
  }
  // The count for arena/<n>. One that differs from the map makes every later claim quarantine the
  // arena too.
  std::uint64_t summary() const { return map.published_blocks() + (damaged ? 1 : 0); }
};

class BlockAllocator {
 public:
  explicit BlockAllocator(const Geometry& geometry)
      : geometry_(geometry), by_number_(geometry.arena_count()) {}
  BlockAllocator(const BlockAllocator&) = delete;

  // --- Arenas
  const std::map<ArenaNo, OwnedArena>& arenas() const { return arenas_; }
  const OwnedArena* find(ArenaNo n) const { return lookup(n); }
  const std::set<ArenaNo>& closed() const { return closed_; }
  void add(ArenaNo n, ArenaMap map, Time now);
  void remove(ArenaNo n);
  void follow_growth();   // after Geometry::grow()
  void close(ArenaNo n);  // no reservation may depend on the arena's free blocks
  void start_draining(ArenaNo n, std::uint64_t ticket);  // keeps the ticket of an earlier call
  void stop_draining(ArenaNo n);
  void reopen_all();  // except damaged arenas
  // Closes the arena even if reservations depend on it. has_spare(0) is then false.
  void mark_damaged(ArenaNo n);
  void start_evacuating(ArenaNo n);
  std::uint64_t stop_evacuating();  // returns how many of those arenas are empty now

  // --- Snapshots
  enum class PinUpdate { kAdd, kReplace, kReplaceWithHolds };  // only the last uses `creation`
  void set_pins(ArenaNo n, const ArenaPins& pins, PinUpdate update);
  // Takes effect in each arena at its next change, so that idle ones cost nothing. Lowering it
  // frees no block; drop_holds() does.
  void set_hold(Hold hold);
  void drop_holds(ArenaNo n);
  const std::set<ArenaNo>& holding() const { return holding_; }

  // The current arena is the first choice for the next allocation.
  bool is_current(const OwnedArena& arena) const { return &arena == current_; }
  void tick() { ++tick_; }
  std::uint64_t idle_ticks(const OwnedArena& arena) const { return tick_ - arena.last_used; }

  // --- Reservations: counts of free blocks in open arenas
  bool has_spare(std::uint64_t blocks) const { return free_ >= reserved_ + blocks; }
  bool try_reserve(std::uint64_t blocks) {
    if (!has_spare(blocks)) return false;
    reserved_ += blocks;
    return true;
  }
  void unreserve(std::uint64_t blocks);
  std::uint64_t spare_blocks() const { return free_ - std::min(free_, reserved_); }
  std::uint64_t shortfall(std::uint64_t blocks) const {
    return has_spare(blocks) ? 0 : reserved_ + blocks - free_;
  }
  std::uint64_t low_watermark() const {
    return std::min(kMaxWatermark, geometry_.fs_blocks() / 16);
  }
  bool running_low() const { return !has_spare(low_watermark()); }
  // In arenas that take allocations.
  const ContiguousBlocks& contiguous_blocks() const { return contiguous_; }

  // --- Blocks. A `part` lies within one owned arena.
  // Consumes a reservation, and requires has_spare(0). Starts at `near` if that block is free,
  // unless a large request would get only a short run there. Blocks that would need more than
  // `max_ranges` stay reserved.
  std::vector<DeviceRange> allocate(std::uint64_t blocks, std::uint64_t near,
                                    std::size_t max_ranges = SIZE_MAX);
  // Of the arena of `near` if possible, or else of the current one. 0 if neither has one.
  std::uint64_t last_free_block(std::uint64_t near) const;
  void unallocate(std::span<const DeviceRange> ranges);  // also restores the reservation
  void adopt(DeviceRange part);                          // allocates blocks that only pins keep
  void abandon(DeviceRange part);
  void publish(DeviceRange part);
  bool unpublish(DeviceRange part);  // false, with no change, unless all blocks are published
  void reclaim(DeviceRange part);
  void set_unwritten(DeviceRange range, bool unwritten);  // skips arenas of other nodes

  std::uint64_t free_blocks() const { return free_; }  // in open arenas, reserved or not
  std::uint64_t reserved_blocks() const { return reserved_; }
  std::uint64_t unpublished_blocks() const { return unpublished_; }
  std::uint64_t pending_blocks() const { return pending_; }
  std::uint64_t unused_blocks() const { return unused_; }  // see OwnedArena
  std::uint64_t empty_arenas() const { return empty_; }

  // --- Device access
  enum class Data { kNew, kBuffered };  // kBuffered: accepted earlier, without a reservation
  bool may_overwrite(DeviceRange range, Data data) const;
  bool is_published(DeviceRange range) const;
  bool is_damaged(DeviceRange range) const;  // any part of it
  // Receives each part in which blocks may have become free after holding data. It must not block.
  void on_free(std::function<void(DeviceRange)> handler) { on_free_ = std::move(handler); }
  bool is_discardable(DeviceRange part) const;  // wholly free, in an owned and intact arena
  // Such a part is pending during its discard. No reservation may depend on it.
  void begin_discard(DeviceRange part);
  void end_discard(DeviceRange part) { leave_pending(part); }
  // Keeps the arenas busy during a device write. Asserts that this node owns them (I5).
  void begin_write(DeviceRange range);
  void end_write(DeviceRange range);
  std::uint64_t completed_writes() const { return completed_writes_; }

 private:
  static constexpr std::uint64_t kMaxWatermark = 64 * kMiB / kBlockBytes;

  OwnedArena* lookup(ArenaNo n) const {
    return n.v < by_number_.size() ? by_number_[n.v] : nullptr;
  }
  OwnedArena& at(ArenaNo n);
  DeviceRange take_near(std::uint64_t blocks, std::uint64_t near);
  DeviceRange take_anywhere(std::uint64_t blocks);
  OwnedArena& leave_unpublished(DeviceRange part);
  void enter_pending(OwnedArena& arena, std::uint64_t blocks);
  void leave_pending(DeviceRange part);
  void begin_hold(OwnedArena& arena);  // before each change of the published blocks
  void end_pin_change(OwnedArena& arena, std::uint64_t free_before);
  void reindex(OwnedArena& arena);  // after each change of an arena
  void set_share(OwnedArena& arena, const OwnedArena::Share& share);
  void reopen(OwnedArena& arena);

  const Geometry& geometry_;
  std::map<ArenaNo, OwnedArena> arenas_;
  std::vector<OwnedArena*> by_number_;
  std::set<std::pair<std::uint64_t, ArenaNo>> by_run_bound_;  // the arenas that can allocate
  std::set<ArenaNo> closed_, evacuating_, holding_;
  Hold hold_ = Hold::kNothing;
  ContiguousBlocks contiguous_{};
  std::uint64_t unused_ = 0, empty_ = 0;
  std::function<void(DeviceRange)> on_free_;
  OwnedArena* current_ = nullptr;
  std::uint64_t free_ = 0, reserved_ = 0, unpublished_ = 0, pending_ = 0;
  std::uint64_t completed_writes_ = 0;
  std::uint64_t tick_ = 0;
};

}  // namespace etcfs::block
