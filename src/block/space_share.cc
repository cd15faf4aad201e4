// Sharing what is left: a node that finds no free arena asks the others for some. ENOSPC means that
// nobody has a free block that is not promised.
//
// give/<node> says who is short, and by how much. Whoever has been short for longest is served; the
// others wait for their turn, and claim nothing meanwhile. Who owns arenas gives up as much as is
// asked for, or all that it has promised to nobody, and then says so in gave/<node>. To own an
// arena is only the right to allocate in it, so one with a single free block can be given, too.
// Both keys go through the commit stream: behind the frees of the node that asks, and behind the
// arenas that were given. So once all have answered, what is free stands in arena/ as nobody's, and
// nobody but the asker may take it.
//
// Crash consequences: none. Keys of an epoch that is over count for nothing.
#include <algorithm>

#include "block/space_impl.h"

namespace etcfs::block {
namespace {

using log::field;
constexpr Nanos kGivePatience = 2s;  // with writes under way in what is to be given
constexpr Nanos kHold =
    100ms;  // an arena is kept that long, so that it is used and not only passed on
constexpr Nanos kLook = 5ms;  // while giving

}  // namespace

// --- giving

// Closed, and nothing of what began before that is under way there any more.
bool Space::Impl::may_go(const OwnedArena& arena) {
  if (!arena.closed() || arena.unpublished != 0 || arena.pending != 0 || arena.writes != 0)
    return false;
  if (inbox.has_keys(arena.number)) return false;
  // Also after that: what could not be written is in memory again.
  const bool settled = !writer.will_overwrite(arena.map.span());
  if (settled)
    allocator.start_draining(arena.number, frees.next_ticket());
  else
    allocator.stop_draining(arena.number);
  return settled && frees.io_ended_before(arena.drain_ticket);
}

// What we can best do without, of what nothing is promised in.
const OwnedArena* Space::Impl::dispensable() const {
  const OwnedArena* best = nullptr;
  const auto rank = [&](const OwnedArena& a) {
    return std::tuple(a.map.wholly_free(), a.map.unwritten_blocks() == 0, !allocator.is_current(a),
                      a.map.free_blocks());
  };
  for (const auto& [n, arena] : allocator.arenas()) {
    const std::uint64_t blocks = arena.map.free_blocks();
    if (arena.closed() || blocks == 0 || !allocator.has_spare(blocks)) continue;
    if (arena.claimed_at + kHold > rt::now()) continue;
    if (!best || rank(arena) > rank(*best)) best = &arena;
  }
  return best;
}

bool Space::Impl::give_blocks(std::uint64_t blocks) {
  std::uint64_t closing = 0;
  for (const auto& [n, arena] : allocator.arenas())
    if (arena.closed() && !arena.damaged) closing += arena.map.free_blocks();
  while (given + closing < blocks) {
    const OwnedArena* arena = dispensable();
    if (!arena) break;
    closing += arena->map.free_blocks();
    allocator.close(arena->number);
  }
  std::vector<const OwnedArena*> ready;
  for (const auto& [n, arena] : allocator.arenas())
    if (!arena.damaged && may_go(arena)) ready.push_back(&arena);
  for (const OwnedArena* arena : ready) {
    given += arena->map.free_blocks();
    closing -= arena->map.free_blocks();
    ownership.release(arena->number);
  }
  if (given >= blocks) return true;
  // Dirty data may be overwrites, whose writeback frees as many blocks as it takes.
  const bool writing =
      writer.attached() && (allocator.reserved_blocks() > 0 || allocator.unpublished_blocks() > 0);
  return closing == 0 && allocator.free_blocks() <= allocator.reserved_blocks() &&
         allocator.pending_blocks() == 0 && !inbox.merges_pending() && !writing;
}

bool Space::Impl::give_arena(ArenaNo n) {
  const OwnedArena* arena = allocator.find(n);
  if (!arena) return true;
  if (!arena->closed() && arena->claimed_at + kHold <= rt::now() &&
      allocator.has_spare(arena->map.free_blocks()))
    allocator.close(arena->number);
  if (!may_go(*arena)) return false;
  ownership.release(arena->number);
  return true;
}

// Local writers get kHold after a request has arrived. Then they pause until it is answered.
bool Space::handing_over() const {
  const Impl& s = *impl_;
  if (s.serving.same_as(s.answered) || !s.queue.contains(s.serving)) return false;
  const Nanos waited = rt::now() - s.serving_since;
  return s.serving.amount != Impl::kWantFrees && waited >= kHold && waited < kGivePatience;
}

// Gives up arenas for the one who is short, and answers when that is enough, or all there is.
void Space::Impl::serve_asker() {
  if (restoring) return;
  queue.commit_withdrawal();
  const auto* asker = queue.head();
  if (!asker || asker->node == guard.node()) return;
  const SpaceRequest want = *asker;
  const std::uint64_t blocks = want.amount;
  if (want.same_as(answered)) return;
  if (!want.same_as(serving)) {
    serving = want;
    serving_since = rt::now();
    given = 0;
  }
  const auto locked = ownership.lock();  // no claim of ours is under way
  if (allocator.pending_blocks() > 0) (void)stream.sync();
  if (!session.usable()) return;
  bool done = false;
  if (blocks == kWantFrees)
    done = !writer.will_free();
  else if (blocks & kWantArena)
    done = give_arena(ArenaNo{static_cast<std::uint32_t>(blocks)});
  else
    done = give_blocks(blocks);
  if (!done && rt::now() < serving_since + kGivePatience) {
    writer.request_writeback();  // what is promised becomes allocated, what is allocated published
    wakeup.signal_at(rt::now() + kLook);
    return;
  }
  answered = want;
  queue.reply(want);
}

}  // namespace etcfs::block
