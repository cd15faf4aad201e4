// The part of Space that asks etcd: reading the arenas' records, claiming an arena, loading its
// map.
//
// A claim is a guarded transaction outside the stream. Its outcome may be unknown; it is simply
// tried again with the same compare: either this try is the one that is applied, or the compare
// fails and the failure branch shows who has the arena, which may be us by the earlier try. A try
// that arrives late finds another mod_revision. One that was given up unresolved (shutdown, or this
// process is killed) leaves an arena under our epoch; it is found by the next search, or by a
// successor.
#include <utility>

#include "block/space_impl.h"
#include "meta/paged_range.h"

namespace etcfs::block {
namespace {

using log::field;
constexpr Nanos kDeadline = 5s;

}  // namespace

// Ours for the taking, as far as the record seen last says.
bool Space::Impl::claimable(ArenaNo n) const {
  if (n.v >= directory.records().size() || allocator.find(n) || leaving.contains(n) ||
      directory.damaged().contains(n))
    return false;
  if (geometry.visible_span(n).blocks < geometry.span(n).blocks)
    return false;  // not all of it is on our device yet
  const meta::Arena& a = directory.record(n).summary;
  if (a.owner.empty()) return true;
  if (a.owner != guard.node()) return false;
  // Our own epoch: a claim whose outcome we never learnt.
  return !directory.awaits_fencing(a);
}

// --- claiming

Result<bool> Space::Impl::claim_refused(ArenaNo n, const meta::TxnReply& reply) {
  const auto* epochs =
      reply.ops.size() == 2 ? std::get_if<meta::RangeReply>(&reply.ops[0].v) : nullptr;
  const auto* arenas =
      reply.ops.size() == 2 ? std::get_if<meta::RangeReply>(&reply.ops[1].v) : nullptr;
  if (!epochs || !arenas || epochs->kvs.empty()) return Reason::kCorrupt;
  ETCFS_TRY(const Epoch epoch, meta::decode_epoch(epochs->kvs[0].value));
  if (epoch != guard.epoch()) return Reason::kFenced;

  if (arenas->kvs.empty()) {
    directory.update(n, {});
    return false;
  }
  Result<meta::Arena> arena = meta::decode_arena(arenas->kvs[0].value);
  if (!arena) {
    directory.report_damage(n, "the summary does not decode");
    return false;
  }
  directory.update(n, {std::move(*arena), arenas->kvs[0].mod_revision});
  return directory.record(n).summary.owner == guard.node() &&
         directory.record(n).summary.owner_epoch == guard.epoch() && !leaving.contains(n);
}

Result<bool> Space::Impl::claim(ArenaNo n) {
  meta::Txn txn;
  meta::Compare unchanged;
  unchanged.target = meta::Compare::Target::kModRevision;
  unchanged.key = keys.arena(n);
  unchanged.number = directory.record(n).modified.v;
  txn.compares = {guard.compare(), std::move(unchanged)};
  meta::Arena mine{guard.node(), guard.epoch(), directory.record(n).summary.used_blocks};
  txn.success.emplace_back(meta::PutOp{keys.arena(n), meta::encode(mine), 0});
  txn.failure.emplace_back(guard.read());
  txn.failure.emplace_back(meta::RangeOp{keys.arena(n), {}});
  for (EtcdBackoff backoff;; backoff.wait()) {
    ETCFS_CHECK(session.usable());
    meta::TxnOutcome outcome = kv.txn(txn, rt::now() + kDeadline);
    if (outcome.kind == meta::TxnOutcome::Kind::kRefused) return outcome.reason;
    if (!outcome.done()) continue;
    if (outcome.reply.succeeded) {
      directory.update(n, {std::move(mine), outcome.reply.revision});
      break;
    }
    ETCFS_TRY(const bool ours, claim_refused(n, outcome.reply));
    if (!ours) return false;
    break;
  }
  const std::uint64_t summary = directory.record(n).summary.used_blocks;
  ETCFS_TRY(const bool whole, whole_here(n));
  if (!whole) {
    append_unowned(n, summary);
    return false;
  }
  if (Result<void> loaded = load(n, summary); !loaded) {
    inbox.close(n);
    if (loaded.error() != Reason::kCorrupt) return loaded.error();
    directory.report_damage(n, "the map does not decode");
    append_unowned(n, summary);
    return false;
  }
  ETCFS_LOG_DEBUG("arena claimed", field("arena", n.v),
                  field("free", allocator.find(n)->map.free_blocks()));
  return true;
}

// A last, partial arena may have become longer, and been used there, before we have heard of it;
// what its last owner knew is in `super` by now.
Result<bool> Space::Impl::whole_here(ArenaNo n) {
  if (geometry.visible_span(n).blocks == geometry.arena_blocks()) return true;
  ETCFS_TRY(const meta::RangeReply reply, session.read({keys.super(), {}}));
  const auto now = meta::decode_super(reply.kvs.empty() ? "" : reply.kvs[0].value);
  if (!now) return false;
  resize(now->device_blocks);
  return geometry.visible_span(n).blocks == geometry.span(n).blocks;
}

// The arena is ours in etcd: nobody but us changes its map from here on.
Result<void> Space::Impl::load(ArenaNo n, std::uint64_t summary_used) {
  inbox.open(n);  // from now on the watch collects
  ETCFS_TRY(ArenaMap map, maps.load(n));
  ETCFS_CHECK(inbox.load(n));
  if (map.published_blocks() != summary_used) {
    directory.report_damage(n, fmt::format("the summary counts {} used blocks, the map {}",
                                           summary_used, map.published_blocks()));
    return Reason::kCorrupt;
  }
  allocator.add(n, std::move(map), rt::now());
  wanted.erase(n);
  if (inbox.merges_pending()) wakeup.signal();
  return {};
}

// --- choosing

Result<bool> Space::Impl::claim_best(std::set<ArenaNo>& tried) {
  const auto count = static_cast<std::uint32_t>(directory.records().size());
  while (queue.may_claim()) {
    // From a random start, so that nodes do not run into each other; wholly free ones first.
    const auto start = static_cast<std::uint32_t>(rt::Runtime::current().random_below(count));
    std::optional<ArenaNo> best;
    for (std::uint32_t i = 0; i < count; ++i) {
      const ArenaNo n{(start + i) % count};
      const std::uint64_t blocks = directory.free_blocks(n);
      if (blocks == 0 || !claimable(n) || tried.contains(n)) continue;
      if (!best || blocks > directory.free_blocks(*best)) best = n;
      if (blocks == geometry.arena_blocks()) break;
    }
    if (!best) return false;
    tried.insert(*best);
    ETCFS_TRY(const bool got, claim(*best));
    if (got) return true;
  }
  return false;
}

// The map of these arenas may be full, but frees wait to be merged.
Result<bool> Space::Impl::claim_with_freed(std::set<ArenaNo>& tried) {
  const std::string end = meta::prefix_end(keys.all("freed"));
  std::string from = keys.all("freed");
  while (queue.may_claim()) {
    meta::RangeOp op{from, end};
    op.limit = 1;
    op.keys_only = true;
    ETCFS_TRY(const meta::RangeReply reply, session.read(op));
    if (reply.kvs.empty()) return false;
    const auto key = keys.parse_freed(reply.kvs[0].key);
    from = reply.kvs[0].key + '\0';
    if (!key) continue;
    from = meta::prefix_end(keys.arena_freed(key->arena));
    if (key->arena.v >= directory.records().size() || !claimable(key->arena)) continue;
    if (!tried.insert(key->arena).second) continue;
    ETCFS_TRY(const bool got, claim(key->arena));
    if (got) return true;
  }
  return false;
}

Result<bool> Space::Impl::claim_any() {
  std::set<ArenaNo> tried;
  const Time begun = rt::now();
  if (directory.loaded()) {
    ETCFS_TRY(const bool got, claim_best(tried));
    if (got) return true;
  }
  if (!directory.loaded() || directory.refreshed_at() < begun) {
    ETCFS_CHECK(directory.refresh());
    tried.clear();
    ETCFS_TRY(const bool got, claim_best(tried));
    if (got) return true;
  }
  return claim_with_freed(tried);
}

// --- the calls

// Each call may rely on a search that began after it; so a crowd on a full device searches once.
Result<void> Space::Impl::reserve_slow(std::uint64_t blocks, bool may_ask) {
  struct Collecting {
    std::uint64_t& sum;
    const std::uint64_t blocks;
    ~Collecting() { sum -= blocks; }
  } mine{collecting, blocks};
  collecting += blocks;
  const std::uint64_t call = ++calls;
  while (dry_up_to < call) {
    Locked lock(claim_mu);
    ETCFS_CHECK(session.usable());
    if (geometry.wrong_device()) return Reason::kWrongDevice;
    if (allocator.try_reserve(blocks)) return {};
    if (queue.may_claim()) allocator.reopen_all();
    if (allocator.try_reserve(blocks)) return {};
    const std::uint64_t covered = calls;
    ETCFS_TRY(const bool got, claim_any());
    if (!got) dry_up_to = covered;
  }
  if (!may_ask) return allocator.try_reserve(blocks) ? Result<void>() : Reason::kNoSpace;
  Locked lock(ask_mu);
  if (allocator.try_reserve(blocks)) return {};
  if (asked_up_to >= call) return Reason::kNoSpace;
  const std::uint64_t covered = calls;
  ETCFS_TRY(const bool enough, ask(blocks));
  if (!enough) asked_up_to = covered;
  return allocator.try_reserve(blocks) ? Result<void>() : Reason::kNoSpace;
}

Result<void> Space::reserve_without_asking(std::uint64_t blocks, std::uint64_t headroom) {
  Impl& s = *impl_;
  if (s.geometry.wrong_device()) return Reason::kWrongDevice;
  if (!s.allocator.try_reserve(blocks + headroom))
    ETCFS_CHECK(s.reserve_slow(blocks + headroom, false));
  s.allocator.unreserve(headroom);
  if (s.allocator.running_low()) s.wakeup.signal();
  return {};
}

std::uint64_t Space::overwrite_reserve() const {
  return impl_->restoring ? 0 : overwrite_reserve_blocks(impl_->geometry.fs_blocks());
}

Result<bool> Space::take_over(std::span<const DeviceRange> ranges) {
  Impl& s = *impl_;
  std::set<ArenaNo> arenas;
  s.geometry.for_each_part(ranges, [&](ArenaNo n, DeviceRange) { arenas.insert(n); });
  Locked lock(s.claim_mu);
  const bool closing = std::any_of(arenas.begin(), arenas.end(), [&](ArenaNo n) {
    const OwnedArena* arena = s.allocator.find(n);
    return arena && arena->closed() && !arena->damaged;
  });
  if (closing) s.allocator.reopen_all();
  std::erase_if(arenas, [&](ArenaNo n) { return s.allocator.find(n) != nullptr; });
  if (arenas.empty()) return closing;
  ETCFS_CHECK(s.directory.refresh());
  bool any = closing;
  for (ArenaNo n : arenas) {
    if (!s.claimable(n)) continue;
    ETCFS_TRY(const bool got, s.claim(n));
    any = any || got;
  }
  return any;
}

Result<void> Space::start(std::span<const Epoch> proven_dead) {
  Impl& s = *impl_;
  s.directory.set_ended_epochs(proven_dead);
  ETCFS_CHECK(s.start_watch());
  Locked lock(s.claim_mu);
  ETCFS_CHECK(s.directory.refresh());
  for (std::uint32_t n = 0; n < s.directory.records().size(); ++n) {
    const ArenaNo arena{n};
    if (s.directory.records()[n].summary.owner.empty() || !s.claimable(arena)) continue;
    ETCFS_TRY([[maybe_unused]] const bool got, s.claim(arena));
  }
  ETCFS_CHECK(s.frees.adopt_held_keys());
  s.queue.erase_own_keys();
  s.group.emplace(rt::Runtime::current(), "space");
  s.wakeup.signal();  // claims the first arena
  s.group->spawn([&s] { s.background(); });
  return {};
}

void Space::restored() {
  impl_->restoring = false;
  impl_->wakeup.signal();
}

void Space::give_back() {
  Impl& s = *impl_;
  s.frees.rename_held_keys();
  s.merge_freed();
  s.queue.erase_own_keys();
  s.session.stop();
  s.wakeup.signal();
  Locked lock(s.claim_mu);  // a claim under way has been given up or has ended
  if (s.stream.fenced()) return;
  s.frees.rename_held_keys();
  while (!s.allocator.arenas().empty()) {
    const OwnedArena& arena = s.allocator.arenas().begin()->second;
    if (arena.map.wholly_free()) (void)s.discard_free(arena);
    s.append_give_back(arena);
  }
}

}  // namespace etcfs::block
