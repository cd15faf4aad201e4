// The background fiber of Space: merges what others have freed in our arenas, claims ahead of need,
// gives idle arenas back.
//
// It is the only one that merges, so a freed key is merged once: what is loaded by range replaces
// what the watch has brought up to that revision, and a re-read waits until every merge has
// committed.
#include "block/space_impl.h"
#include "meta/paged_range.h"

namespace etcfs::block {
namespace {

using log::field;
constexpr Nanos kDeadline = 5s;
constexpr Nanos kTick = 1s;
constexpr std::uint64_t kIdleTicks = 15;

}  // namespace

void Space::Impl::background() {
  Time next_tick = rt::now() + kTick;
  while (true) {
    wakeup.wait_until(next_tick);
    if (!session.usable()) return;
    if (watch_lost && !recover_watch()) {
      rt::sleep_for(100ms);
      wakeup.signal();
      continue;
    }
    if (!session.usable()) return;
    frees.rename_held_keys();
    merge_freed();
    release_damaged();
    serve_asker();
    ownership.claim_unmerged();
    ownership.claim_to_watermark();
    if (rt::now() < next_tick) continue;
    next_tick = rt::now() + kTick;
    allocator.tick();
    if (inbox.expire_held_keys()) wakeup.signal();
    close_idle();
  }
}

// --- what others free in our arenas

Result<void> Space::Impl::start_watch() {
  watch_lost = false;
  auto started = kv.watch(
      keys.space_news(), keys.space_news_end(), Revision{},
      [this](const meta::WatchBatch& batch) { dispatch(batch); },
      [this] {
        watch_lost = true;
        wakeup.signal();
      },
      rt::now() + kDeadline);
  if (!started) {
    watch_lost = true;
    return started.error();
  }
  watch = std::move(*started);
  return queue.load();
}

Result<void> Space::Impl::recover_watch() {
  const auto locked = ownership.lock();
  watch.reset();
  ETCFS_CHECK(start_watch());
  ETCFS_CHECK(inbox.reload_all());
  ETCFS_LOG_INFO("watch of freed blocks restarted");
  return {};
}

void Space::Impl::merge_freed() {
  // claim_mu keeps re-reads and loads of inboxes out.
  const auto locked = ownership.lock();
  inbox.merge_all();
}

// --- claiming ahead, giving back

// Arenas that were not used for a while and that we have no need of go back to everybody. First
// they close: no allocation, owns() denies them; when what began before has ended, a step gives
// them back.
void Space::Impl::close_idle() {
  if (restoring) return;
  const auto locked = ownership.lock();  // nobody opens them again meanwhile
  const std::uint64_t keep = std::max(4 * allocator.low_watermark(), 2 * geometry.arena_blocks());
  std::vector<const OwnedArena*> ready;
  for (auto& [n, arena] : allocator.arenas()) {
    const OwnedArena& a = arena;
    const bool quiet =
        a.unpublished == 0 && a.pending == 0 && a.writes == 0 && a.map.unwritten_blocks() == 0;
    const std::uint64_t blocks = a.map.free_blocks();
    if (a.takes_allocations() && quiet && !allocator.is_current(a) &&
        allocator.idle_ticks(a) > kIdleTicks && blocks >= a.map.capacity() / 8 &&
        allocator.has_spare(keep + requester.awaited_blocks() + blocks))
      allocator.close(n);
    if (may_go(a)) ready.push_back(&a);
  }
  if (stream.fenced()) return;
  for (const OwnedArena* a : ready) {
    if (!may_go(*a)) continue;  // the discard of another has taken its time
    if (a->map.wholly_free()) (void)discard_free(*a);
    if (may_go(*a)) ownership.release(a->number);
  }
}

}  // namespace etcfs::block
