#include "block/space/arena_releaser.h"

#include <algorithm>
#include <tuple>
#include <vector>

namespace etcfs::block {
namespace {

constexpr Nanos kMinHoldTime = 100ms;  // so that an arena is used before it moves on
constexpr Nanos kDrainTimeout = 2s;
constexpr Nanos kDrainPollInterval = 5ms;
constexpr Nanos kInheritedReleaseInterval = 500ms;
// A full arena is of no use to other nodes, but it would prolong an unmount or a takeover.
constexpr std::uint64_t kMaxIdleTicks = 15, kMaxIdleTicksIfFull = 300;
constexpr std::size_t kIdleChecksPerTick = 2048, kIdleReleasesPerTick = 120;
constexpr std::size_t kReleasesPerTurn = 480;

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
  if (can_spare_inherited()) release_all_inherited();
  return serve_blocks(amount);
}

bool ArenaReleaser::can_spare(const OwnedArena& arena) const {
  return !arena.closed() && arena.claimed_at + kMinHoldTime <= rt::now() &&
         allocator_.has_spare(arena.map.free_blocks() + held_back_);
}

void ArenaReleaser::close_least_needed(std::uint64_t blocks) {
  const auto rank = [&](const OwnedArena* arena) {
    return std::tuple(arena->map.wholly_free(), arena->map.unwritten_blocks() == 0,
                      !allocator_.is_current(*arena), arena->map.free_blocks());
  };
  std::vector<const OwnedArena*> heap;
  for (const auto& [n, arena] : allocator_.arenas()) {
    if (arena.map.free_blocks() == 0 || !can_spare(arena)) continue;
    heap.push_back(&arena);
  }
  std::uint64_t closed = 0;
  for (std::ranges::make_heap(heap, {}, rank); !heap.empty() && closed < blocks; heap.pop_back()) {
    std::ranges::pop_heap(heap, {}, rank);
    if (!can_spare(*heap.back())) continue;
    closed += heap.back()->map.free_blocks();
    allocator_.close(heap.back()->number);
  }
}

std::uint64_t ArenaReleaser::closed_free_blocks() const {
  std::uint64_t blocks = 0;
  for (const ArenaNo n : allocator_.closed())
    if (const OwnedArena& arena = *allocator_.find(n); !arena.damaged)
      blocks += arena.map.free_blocks();
  return blocks;
}

bool ArenaReleaser::serve_blocks(std::uint64_t blocks) {
  if (const std::uint64_t coming = served_blocks_ + closed_free_blocks(); coming < blocks)
    close_least_needed(blocks - coming);
  for (const ArenaNo n : std::set(allocator_.closed())) {
    rt::yield_to_all();  // drain() looks at all dirty data
    const OwnedArena& arena = *allocator_.find(n);
    if (arena.damaged || !drain(arena)) continue;
    served_blocks_ += arena.map.free_blocks();
    ownership_.release(n);
  }
  if (served_blocks_ >= blocks) return true;
  // Dirty data may be overwrites, whose writeback frees as many blocks as it takes.
  const bool writing = writer_.attached() &&
                       (allocator_.reserved_blocks() > 0 || allocator_.unpublished_blocks() > 0);
  return closed_free_blocks() == 0 && allocator_.spare_blocks() == 0 &&
         allocator_.pending_blocks() == 0 && !inbox_.merges_pending() && !writing;
}

bool ArenaReleaser::serve_arena(ArenaNo n) {
  if (can_spare_inherited()) ownership_.release_inherited(n);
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

// One transaction at a time, so that the work after a reload does not compete with thousands.
void ArenaReleaser::release_inherited() {
  if (ownership_.inherited().empty() || rt::now() < next_inherited_release_) return;
  next_inherited_release_ = rt::now() + kInheritedReleaseInterval;
  const auto locked = ownership_.lock();
  ownership_.release_inherited(session_.batch_size() * 3 / 4 + 1);
}

void ArenaReleaser::release_all_inherited() {
  for (; !ownership_.inherited().empty(); rt::yield_to_all()) {
    (void)session_.stream().wait_room();
    ownership_.release_inherited(kReleasesPerTurn);
  }
}

void ArenaReleaser::release_idle(std::uint64_t awaited_blocks,
                                 const std::function<bool(const OwnedArena&)>& needed) {
  const std::uint64_t keep =
      std::max(4 * allocator_.low_watermark(), 2 * geometry_.arena_blocks()) + awaited_blocks;
  const auto end = allocator_.arenas().end();
  auto next = allocator_.arenas().lower_bound(idle_cursor_);
  for (std::size_t checks = 0, closed = 0;
       next != end && checks < kIdleChecksPerTick && closed < kIdleReleasesPerTick; ++checks) {
    const OwnedArena& arena = (next++)->second;
    const std::uint64_t free = arena.map.free_blocks();
    const bool full = free < arena.map.capacity() / 8;
    const bool idle = arena.takes_allocations() && !arena.busy() &&
                      arena.map.unwritten_blocks() == 0 && !allocator_.is_current(arena) &&
                      allocator_.idle_ticks(arena) > (full ? kMaxIdleTicksIfFull : kMaxIdleTicks);
    const std::uint64_t rest = full ? allocator_.low_watermark() + awaited_blocks : keep;
    if (!idle || !allocator_.has_spare(rest + free) || needed(arena)) continue;
    allocator_.close(arena.number);
    ++closed;
  }
  idle_cursor_ = next == end ? ArenaNo{0} : next->first;
  for (const ArenaNo n : std::set(allocator_.closed())) {
    rt::yield_to_all();  // drain() looks at all dirty data
    if (session_.stream().fenced() || !drain(*allocator_.find(n))) continue;
    (void)discarder_.discard_arena(n);
    if (drain(*allocator_.find(n))) ownership_.release(n);  // it can become busy during a discard
  }
}

void ArenaReleaser::release_all() {
  release_all_inherited();
  for (std::size_t count = 1; !allocator_.arenas().empty(); ++count) {
    const ArenaNo n = allocator_.arenas().begin()->first;
    (void)discarder_.discard_arena(n);
    ownership_.release(n);
    if (count % kReleasesPerTurn == 0) (void)session_.stream().sync();
  }
}

// --- Trim

Result<std::uint64_t> ArenaReleaser::trim() {
  if (!discarder_.enabled()) return Reason::kNotSupported;
  ETCFS_CHECK(directory_.refresh());
  std::uint64_t total = 0;
  for (ArenaNo n{0}; geometry_.exists(n);) {
    std::vector<ArenaNo> batch;
    for (; geometry_.exists(n) && batch.size() < session_.batch_size(kRangesPerArena); ++n.v) {
      const OwnedArena* own = allocator_.find(n);
      if (own ? own->map.free_blocks() > 0
              : directory_.free_blocks(n) >= discarder_.unit_blocks() && ownership_.claimable(n))
        batch.push_back(n);
    }
    ETCFS_TRY(const std::uint64_t blocks, trim(batch));
    total += blocks;
  }
  return total;
}

// The arenas are claimed and released together, but writers get the lock between their discards.
Result<std::uint64_t> ArenaReleaser::trim(std::span<const ArenaNo> arenas) {
  std::set<ArenaNo> foreign;
  if (const auto locked = ownership_.lock(); queue_.may_claim()) {
    for (const ArenaNo n : arenas)
      if (!allocator_.find(n)) foreign.insert(n);
    ETCFS_CHECK(ownership_.claim_each(foreign));
  }
  std::uint64_t total = 0;
  for (const ArenaNo n : arenas) {
    rt::yield_to_all();
    const auto locked = ownership_.lock();
    ETCFS_CHECK(session_.usable());
    // On a slow device it may have been released as idle.
    if (foreign.contains(n) && queue_.may_claim()) ETCFS_CHECK(ownership_.claim(n));
    const OwnedArena* arena = allocator_.find(n);
    if (!arena) continue;
    if (foreign.contains(n) && !arena->closed() && allocator_.has_spare(arena->map.free_blocks()))
      allocator_.close(n);
    discarder_.note_free(arena->map.span());
    ETCFS_TRY(const std::uint64_t blocks, discarder_.discard_arena(n));
    total += blocks;
  }
  const auto locked = ownership_.lock();
  for (const ArenaNo n : foreign)  // release_idle() takes those that are busy now
    if (allocator_.find(n) && drain(*allocator_.find(n))) ownership_.release(n);
  return total;
}

}  // namespace etcfs::block
