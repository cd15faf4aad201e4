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
constexpr Nanos kDryPause = 1s;
constexpr Nanos kLookPause = 200ms;  // between reads of all arenas' records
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
    claim_wanted();
    claim_ahead();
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
  Locked lock(claim_mu);
  watch.reset();
  ETCFS_CHECK(start_watch());
  ETCFS_CHECK(inbox.reload_all());
  ETCFS_LOG_INFO("watch of freed blocks restarted");
  return {};
}

void Space::Impl::merge_freed() {
  // claim_mu keeps re-reads and loads of inboxes out.
  Locked lock(claim_mu);
  inbox.merge_all();
}

// --- claiming ahead, giving back

// Blocks that we freed in an arena of nobody's wait there for an owner. Who gives an arena up looks
// behind it, who frees looks at its record, each after its own step has committed: so one of them
// sees the other.
void Space::Impl::claim_wanted() {
  if ((wanted.empty() && left.empty()) || !queue.may_claim()) return;
  if (directory.refreshed_at() + kLookPause > rt::now()) {
    wakeup.signal_at(directory.refreshed_at() + kLookPause);
    return;
  }
  if (!look_behind()) return;
  std::set<ArenaNo> todo = std::move(wanted);
  wanted.clear();
  Locked lock(claim_mu);
  if (stream.sync() && directory.refresh()) {
    while (!todo.empty() && queue.may_claim()) {
      const ArenaNo n = *todo.begin();
      todo.erase(todo.begin());
      if (n.v < directory.records().size() && claimable(n) && !claim(n) && !session.usable())
        return;
    }
  }
  wanted.merge(todo);
}

Result<void> Space::Impl::look_behind() {
  while (!left.empty()) {
    const ArenaNo n = *left.begin();
    left.erase(left.begin());
    meta::RangeOp op{keys.arena_freed(n), meta::prefix_end(keys.arena_freed(n))};
    op.limit = 1;
    op.keys_only = true;
    ETCFS_TRY(const meta::RangeReply reply, session.read(op));
    if (!reply.kvs.empty()) wanted.insert(n);
  }
  return {};
}

void Space::Impl::claim_ahead() {
  while (allocator.running_low() && dry_until <= rt::now()) {
    Locked lock(claim_mu);
    if (!allocator.running_low() || !queue.may_claim()) return;
    allocator.reopen_all();
    if (!allocator.running_low()) return;
    const Result<bool> got = claim_any();
    if (!session.usable()) return;
    if (!got || !*got) dry_until = rt::now() + kDryPause;
  }
}

// Arenas that were not used for a while and that we have no need of go back to everybody. First
// they close: no allocation, owns() denies them; when what began before has ended, a step gives
// them back.
void Space::Impl::close_idle() {
  if (restoring) return;
  Locked lock(claim_mu);  // nobody opens them again meanwhile
  const std::uint64_t keep = std::max(4 * allocator.low_watermark(), 2 * geometry.arena_blocks());
  std::vector<const OwnedArena*> ready;
  for (auto& [n, arena] : allocator.arenas()) {
    const OwnedArena& a = arena;
    const bool quiet =
        a.unpublished == 0 && a.pending == 0 && a.writes == 0 && a.map.unwritten_blocks() == 0;
    const std::uint64_t blocks = a.map.free_blocks();
    if (a.takes_allocations() && quiet && !allocator.is_current(a) &&
        allocator.idle_ticks(a) > kIdleTicks && blocks >= a.map.capacity() / 8 &&
        allocator.has_spare(keep + collecting + blocks))
      allocator.close(n);
    if (may_go(a)) ready.push_back(&a);
  }
  if (stream.fenced()) return;
  for (const OwnedArena* a : ready) {
    if (!may_go(*a)) continue;  // the discard of another has taken its time
    if (a->map.wholly_free()) (void)discard_free(*a);
    if (may_go(*a)) append_give_back(*a);
  }
}

void Space::Impl::append_give_back(const OwnedArena& arena) {
  const ArenaNo n = arena.number;
  if (arena.writes != 0 || arena.unpublished != 0)
    ETCFS_LOG_WARN("an arena is left with allocations that were never published",
                   field("arena", n.v), field("writes", arena.writes),
                   field("unpublished", arena.unpublished));
  const std::uint64_t used = arena.summary();
  const bool writing = arena.writes != 0;  // then nobody else may have it
  allocator.remove(n);
  inbox.close(n);
  directory.set_unowned(n, used);
  if (!writing) append_unowned(n, used);
}

void Space::Impl::append_unowned(ArenaNo n, std::uint64_t used_blocks) {
  directory.set_unowned(n, used_blocks);
  meta::Step step;
  step.put(keys.arena(n), meta::encode(directory.record(n).summary));
  leaving.insert(n);
  step.on_commit = [this, token = std::weak_ptr<char>(alive), n] {
    if (token.expired()) return;
    leaving.erase(n);
    left.insert(n);
    wakeup.signal();
  };
  stream.append(std::move(step));
}

}  // namespace etcfs::block
