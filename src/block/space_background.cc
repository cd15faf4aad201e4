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
constexpr Nanos kHeldPatience = 2s;  // then somebody looks whether the freeing node still lives
constexpr std::uint64_t kIdleTicks = 15;
constexpr std::size_t kMergeKeys = 64;  // mutations of a merge step at most
constexpr std::string_view kHeldSuffix = ".r";

bool held(const std::string& key) { return key.ends_with(kHeldSuffix); }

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
    check_freed_epochs();
    close_idle();
  }
}

// --- what others free in our arenas

Result<void> Space::Impl::start_watch() {
  watch_lost = false;
  auto started = kv.watch(
      keys.space_news(), keys.space_news_end(), Revision{},
      [this](const meta::WatchBatch& batch) { on_news(batch); },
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
  return load_askers();
}

Result<void> Space::Impl::recover_watch() {
  Locked lock(claim_mu);
  watch.reset();
  ETCFS_CHECK(start_watch());
  ETCFS_CHECK(stream.sync());  // every merge has committed: what is read now is not merged yet
  for (auto& [n, inbox] : inboxes) {
    inbox.loading = true;
    ETCFS_CHECK(load_freed(n));
  }
  ETCFS_LOG_INFO("watch of freed blocks restarted");
  return {};
}

void Space::Impl::on_news(const meta::WatchBatch& batch) {
  bool any = false;
  for (const meta::WatchEvent& event : batch.events) {
    const auto key = keys.parse_freed(event.kv.key);
    if (!key) {
      if (event.kv.mod_revision <= askers_at) continue;
      news_at = event.kv.mod_revision;
      learn(event.kv, event.type == meta::WatchEvent::Type::kDelete);
      news.notify_all();
      any = true;
      continue;
    }
    const auto it = inboxes.find(key->arena);
    if (it == inboxes.end()) continue;
    Inbox& inbox = it->second;
    const Revision at = event.kv.mod_revision;
    if (!inbox.loading && at <= inbox.seen) continue;
    any = true;
    if (event.type == meta::WatchEvent::Type::kPut) {
      inbox.keys[event.kv.key] = {event.kv.value, at, rt::now()};
    } else if (inbox.loading) {
      inbox.keys[event.kv.key] = {std::nullopt, at, rt::now()};
    } else {
      inbox.keys.erase(event.kv.key);
    }
  }
  if (any) wakeup.signal();
}

void Space::Impl::merge_freed() {
  // claim_mu keeps re-reads and loads of inboxes out.
  Locked lock(claim_mu);
  for (auto& [n, arena] : allocator.arenas()) {
    while (true) {
      const auto it = inboxes.find(n);
      if (it == inboxes.end() || it->second.loading || it->second.keys.empty()) break;
      if (!stream.wait_room() || !session.usable()) return;
      if (!merge_step(arena, it->second)) break;
    }
  }
}

// One step that merges as many keys as fit. false: nothing was left to merge.
bool Space::Impl::merge_step(const OwnedArena& arena, Inbox& inbox) {
  const std::size_t most = std::min(kMergeKeys, stream.limits().txn_ops - 8);
  meta::Step step;
  std::vector<DeviceRange> dropped;
  bool any = false;
  for (auto it = inbox.keys.begin(); it != inbox.keys.end();) {
    if (step.mutations.size() + 4 > most) break;
    if (held(it->first) && !it->second.dead) {
      ++it;
      continue;
    }
    const std::string key = it->first;
    auto ranges = meta::decode_freed(*it->second.value);
    it = inbox.keys.erase(it);
    if (!ranges) {
      ETCFS_LOG_ERROR("a record of freed blocks does not decode; run etcfsctl fsck",
                      field("key", key));
      continue;
    }
    any = true;
    std::vector<DeviceRange> rest;  // for another step: its put comes back to us by the watch
    geometry.for_each_part(*ranges, [&](ArenaNo n, DeviceRange piece) {
      if (n != arena.number || piece.end() > arena.map.span().end()) {
        ETCFS_LOG_ERROR("a record of freed blocks names another arena's", field("key", key),
                        field("block", piece.block));
        return;
      }
      while (piece.blocks > 0) {  // chunk by chunk
        const std::uint64_t left = meta::kArenaChunkBlocks - piece.block % meta::kArenaChunkBlocks;
        const DeviceRange part{piece.block, std::min(left, piece.blocks)};
        if (step.mutations.size() + 3 > most) {
          rest.push_back(part);
        } else {
          if (maps.unpublish(step, part)) dropped.push_back(part);
        }
        piece.block += part.blocks;
        piece.blocks -= part.blocks;
      }
    });
    if (rest.empty()) {
      step.erase(key);
    } else {
      step.put(key, meta::encode_freed(rest));
    }
  }
  if (!any) return false;
  frees.reclaim_after(step, std::move(dropped));
  stream.append(std::move(step));
  return true;
}

// A node that died before it could say that its reads have ended: they have, as far as anybody who
// could still be answered is concerned.
void Space::Impl::check_freed_epochs() {
  std::map<NodeName, Epoch> current;
  std::vector<std::pair<ArenaNo, std::string>> old;
  for (const auto& [n, inbox] : inboxes)
    for (const auto& [key, freed] : inbox.keys)
      if (held(key) && !freed.dead && freed.value && freed.since + kHeldPatience <= rt::now())
        old.emplace_back(n, key);
  for (const auto& [n, key] : old) {
    const auto freer = holder_of(keys, key);
    if (!freer || (freer->node == guard.node() && freer->epoch == guard.epoch())) continue;
    auto known = current.find(freer->node);
    if (known == current.end()) {
      const auto reply = kv.range({keys.epoch(freer->node), {}}, {}, rt::now() + kDeadline);
      if (!reply || reply->kvs.empty()) continue;
      const auto epoch = meta::decode_epoch(reply->kvs[0].value);
      if (!epoch) continue;
      known = current.emplace(freer->node, *epoch).first;
    }
    if (known->second <= freer->epoch) continue;
    // That node may have renamed it before it left, and the watch be behind: then the same blocks
    // come once more, under the other name. From now on nobody renames it.
    const auto there = kv.range({.key = key, .keys_only = true}, {}, rt::now() + kDeadline);
    if (!there) continue;
    const auto inbox = inboxes.find(n);
    if (inbox == inboxes.end()) continue;
    const auto it = inbox->second.keys.find(key);
    if (it == inbox->second.keys.end()) continue;
    if (there->kvs.empty()) {
      inbox->second.keys.erase(it);
      continue;
    }
    it->second.dead = true;
    wakeup.signal();
  }
}

// --- claiming ahead, giving back

// Blocks that we freed in an arena of nobody's wait there for an owner. Who gives an arena up looks
// behind it, who frees looks at its record, each after its own step has committed: so one of them
// sees the other.
void Space::Impl::claim_wanted() {
  if ((wanted.empty() && left.empty()) || !my_turn()) return;
  if (directory.refreshed_at() + kLookPause > rt::now()) {
    wakeup.signal_at(directory.refreshed_at() + kLookPause);
    return;
  }
  if (!look_behind()) return;
  std::set<ArenaNo> todo = std::move(wanted);
  wanted.clear();
  Locked lock(claim_mu);
  if (stream.sync() && directory.refresh()) {
    while (!todo.empty() && my_turn()) {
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
    if (!allocator.running_low() || !my_turn()) return;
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
  inboxes.erase(n);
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
