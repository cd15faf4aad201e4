#include "block/space/arena_releaser.h"

#include <algorithm>
#include <tuple>
#include <vector>

namespace etcfs::block {
namespace {

constexpr Nanos kMinHoldTime = 100ms;  // so that an arena is used before it moves on
constexpr Nanos kDrainTimeout = 2s;
constexpr Nanos kDrainPollInterval = 5ms;
constexpr std::uint64_t kMaxIdleTicks = 15;

}  // namespace

// Advances the state of a closed arena, and returns whether it can be released now.
bool ArenaReleaser::drain(const OwnedArena& arena) {
  if (!arena.closed() || arena.busy() || inbox_.has_keys(arena.number)) return false;
  if (writer_.will_overwrite(arena.map.span())) {
    allocator_.stop_draining(arena.number);  // a failed write makes its data dirty again
    return false;
  }
  allocator_.start_draining(arena.number, frees_.next_ticket());
  return frees_.io_ended_before(arena.drain_ticket);
}

// --- Requests of other nodes

// Local writers continue for kMinHoldTime after a request arrives, and then pause until the reply.
bool ArenaReleaser::handing_over() const {
  if (serving_.same_as(replied_) || !queue_.contains(serving_)) return false;
  const Nanos waited = rt::now() - serving_since_;
  return serving_.amount != SpaceRequest::kCommitFrees && waited >= kMinHoldTime &&
         waited < kDrainTimeout;
}

void ArenaReleaser::serve_request() {
  queue_.commit_withdrawal();
  const SpaceRequest* request = queue_.head();
  if (!request || request->node == session_.node() || request->same_as(replied_)) return;
  if (!request->same_as(serving_)) {
    serving_ = *request;
    serving_since_ = rt::now();
    served_blocks_ = 0;
  }
  const auto locked = ownership_.lock();
  if (allocator_.pending_blocks() > 0) (void)session_.stream().sync();
  if (!session_.usable()) return;
  if (!serve(serving_.amount) && rt::now() < serving_since_ + kDrainTimeout) {
    writer_.request_writeback();
    wakeup_.signal_at(rt::now() + kDrainPollInterval);
    return;
  }
  replied_ = serving_;
  queue_.reply(serving_);
}

bool ArenaReleaser::serve(std::uint64_t amount) {
  if (amount == SpaceRequest::kCommitFrees) return !writer_.will_free();
  if (amount & SpaceRequest::kArenaFlag)
    return serve_arena(ArenaNo{static_cast<std::uint32_t>(amount)});
  return serve_blocks(amount);
}

bool ArenaReleaser::can_spare(const OwnedArena& arena) const {
  return !arena.closed() && arena.claimed_at + kMinHoldTime <= rt::now() &&
         allocator_.has_spare(arena.map.free_blocks());
}

const OwnedArena* ArenaReleaser::least_needed() const {
  const auto rank = [&](const OwnedArena& arena) {
    return std::tuple(arena.map.wholly_free(), arena.map.unwritten_blocks() == 0,
                      !allocator_.is_current(arena), arena.map.free_blocks());
  };
  const OwnedArena* best = nullptr;
  for (const auto& [n, arena] : allocator_.arenas()) {
    if (arena.map.free_blocks() == 0 || !can_spare(arena)) continue;
    if (!best || rank(arena) > rank(*best)) best = &arena;
  }
  return best;
}

bool ArenaReleaser::serve_blocks(std::uint64_t blocks) {
  std::uint64_t closed = 0;  // free blocks in closed arenas
  for (const auto& [n, arena] : allocator_.arenas())
    if (arena.closed() && !arena.damaged) closed += arena.map.free_blocks();
  while (served_blocks_ + closed < blocks) {
    const OwnedArena* arena = least_needed();
    if (!arena) break;
    closed += arena->map.free_blocks();
    allocator_.close(arena->number);
  }
  std::vector<const OwnedArena*> drained;
  for (const auto& [n, arena] : allocator_.arenas())
    if (!arena.damaged && drain(arena)) drained.push_back(&arena);
  for (const OwnedArena* arena : drained) {
    served_blocks_ += arena->map.free_blocks();
    closed -= arena->map.free_blocks();
    ownership_.release(arena->number);
  }
  if (served_blocks_ >= blocks) return true;
  // Dirty data may be overwrites, whose writeback frees as many blocks as it takes.
  const bool writing = writer_.attached() &&
                       (allocator_.reserved_blocks() > 0 || allocator_.unpublished_blocks() > 0);
  return closed == 0 && allocator_.spare_blocks() == 0 && allocator_.pending_blocks() == 0 &&
         !inbox_.merges_pending() && !writing;
}

bool ArenaReleaser::serve_arena(ArenaNo n) {
  const OwnedArena* arena = allocator_.find(n);
  if (!arena) return true;
  if (can_spare(*arena)) allocator_.close(n);
  if (!drain(*arena)) return false;
  ownership_.release(n);
  return true;
}

// --- Arenas that this node does not need

void ArenaReleaser::release_damaged() {
  if (directory_.damaged().empty()) return;
  const auto locked = ownership_.lock();
  for (const ArenaNo n : directory_.damaged()) {
    const OwnedArena* arena = allocator_.find(n);
    if (arena && arena->damaged && drain(*arena)) ownership_.release(n);
  }
}

void ArenaReleaser::release_idle(std::uint64_t awaited_blocks) {
  const std::uint64_t keep =
      std::max(4 * allocator_.low_watermark(), 2 * geometry_.arena_blocks()) + awaited_blocks;
  std::vector<const OwnedArena*> drained;
  for (const auto& [n, arena] : allocator_.arenas()) {
    const bool idle = arena.takes_allocations() && !arena.busy() &&
                      arena.map.unwritten_blocks() == 0 && !allocator_.is_current(arena) &&
                      allocator_.idle_ticks(arena) > kMaxIdleTicks;
    const std::uint64_t free = arena.map.free_blocks();
    if (idle && free >= arena.map.capacity() / 8 && allocator_.has_spare(keep + free))
      allocator_.close(n);
    if (drain(arena)) drained.push_back(&arena);
  }
  if (session_.stream().fenced()) return;
  for (const OwnedArena* arena : drained) {  // an arena can become busy during any discard
    if (!drain(*arena)) continue;
    (void)discarder_.discard_arena(arena->number);
    if (drain(*arena)) ownership_.release(arena->number);
  }
}

void ArenaReleaser::release_all() {
  while (!allocator_.arenas().empty()) {
    const ArenaNo n = allocator_.arenas().begin()->first;
    (void)discarder_.discard_arena(n);
    ownership_.release(n);
  }
}

// --- Trim

Result<std::uint64_t> ArenaReleaser::trim() {
  if (!discarder_.enabled()) return Reason::kNotSupported;
  {
    const auto locked = ownership_.lock();
    ETCFS_CHECK(directory_.refresh());
  }
  std::uint64_t total = 0;
  for (ArenaNo n{0}; geometry_.exists(n); ++n.v) {
    ETCFS_TRY(const std::uint64_t blocks, trim(n));
    total += blocks;
  }
  return total;
}

Result<std::uint64_t> ArenaReleaser::trim(ArenaNo n) {
  const auto locked = ownership_.lock();
  ETCFS_CHECK(session_.usable());
  const bool foreign = !allocator_.find(n);
  if (queue_.may_claim() && ownership_.claimable(n) &&
      directory_.free_blocks(n) >= discarder_.unit_blocks())
    ETCFS_CHECK(ownership_.claim(n));
  const OwnedArena* arena = allocator_.find(n);
  if (!arena) return 0;
  if (foreign && !arena->closed() && allocator_.has_spare(arena->map.free_blocks()))
    allocator_.close(n);
  discarder_.note_free(arena->map.span());
  ETCFS_TRY(const std::uint64_t blocks, discarder_.discard_arena(n));
  if (foreign && drain(*arena)) ownership_.release(n);  // or else release_idle() does that
  return blocks;
}

}  // namespace etcfs::block
