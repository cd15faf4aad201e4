#include "block/space/arena_ownership.h"

#include <algorithm>
#include <optional>
#include <string>
#include <utility>

#include "base/log.h"

namespace etcfs::block {
namespace {

constexpr Nanos kFailedSearchDelay = 1s;
constexpr Nanos kMinRefreshInterval = 200ms;
constexpr Nanos kUnmergedSearchInterval = 60s;

meta::RangeOp first_key(std::string from, const std::string& prefix) {
  return {.key = std::move(from), .end = meta::prefix_end(prefix), .limit = 1, .keys_only = true};
}

}  // namespace

void ArenaOwnership::grow(std::uint64_t fs_blocks) {
  if (!geometry_.grow(fs_blocks)) return;
  allocator_.follow_growth();
  directory_.follow_growth();
  next_search_ = {};
  wakeup_.signal();
}

// --- Claiming one arena

bool ArenaOwnership::claimable(ArenaNo n) const {
  if (!geometry_.exists(n) || !geometry_.fully_visible(n)) return false;
  if (allocator_.find(n) || releasing_.contains(n) || directory_.damaged().contains(n))
    return false;
  // The current epoch is listed as the owner if a claim was interrupted before its reply.
  const meta::Arena& summary = directory_.record(n).summary;
  return summary.owner.empty() ||
         (summary.owner == session_.node() && !directory_.awaits_fencing(summary));
}

Result<bool> ArenaOwnership::claim(ArenaNo n) {
  while (true) {
    const ArenaDirectory::Record expected = directory_.record(n);
    ETCFS_TRY(const bool owned, swap_owner(n));
    if (owned) break;
    // A node that removes a snapshot recounts the retained blocks of arenas that it does not own.
    const ArenaDirectory::Record found = directory_.record(n);
    if (!claimable(n) || found.modified == expected.modified ||
        found.summary.used_blocks != expected.summary.used_blocks)
      return false;
  }
  const meta::Arena counts = directory_.record(n).summary;
  ETCFS_TRY(const bool visible, confirm_fully_visible(n));
  if (!visible) {
    store_unowned(n, counts);
    return false;
  }
  if (const Result<void> loaded = load(n, counts); !loaded) {
    inbox_.close(n);
    if (loaded.error() != Reason::kCorrupt) return loaded.error();
    directory_.report_damage(n, "the map or the pins do not decode");
    store_unowned(n, counts);
    return false;
  }
  ETCFS_LOG_DEBUG("arena claimed", log::field("arena", n.v),
                  log::field("free", allocator_.find(n)->map.free_blocks()));
  return true;
}

// After an unknown outcome, the same transaction is sent again. At most one copy passes the
// compare, and the failure branch shows whether an earlier copy did.
Result<bool> ArenaOwnership::swap_owner(ArenaNo n) {
  const std::string key = session_.keys().arena(n);
  meta::Compare unchanged;
  unchanged.target = meta::Compare::Target::kModRevision;
  unchanged.key = key;
  unchanged.number = directory_.record(n).modified.v;
  meta::Arena summary = directory_.record(n).summary;
  summary.owner = session_.node();
  summary.owner_epoch = session_.epoch();
  meta::Txn txn;
  txn.compares = {session_.guard().compare(), std::move(unchanged)};
  txn.success.emplace_back(meta::PutOp{key, meta::encode(summary), 0});
  txn.failure.emplace_back(session_.guard().read());
  txn.failure.emplace_back(meta::RangeOp{key, {}});
  for (EtcdBackoff backoff;; backoff.wait()) {
    ETCFS_CHECK(session_.usable());
    const meta::TxnOutcome outcome = session_.kv().txn(txn, SpaceSession::deadline());
    if (outcome.kind == meta::TxnOutcome::Kind::kRefused) return outcome.reason;
    if (!outcome.done()) continue;
    if (!outcome.reply.succeeded) return owned_despite_failure(n, outcome.reply);
    directory_.update(n, {summary, outcome.reply.revision});
    return true;
  }
}

Result<bool> ArenaOwnership::owned_despite_failure(ArenaNo n, const meta::TxnReply& reply) {
  if (reply.ops.size() != 2) return Reason::kCorrupt;
  const auto* epochs = std::get_if<meta::RangeReply>(&reply.ops[0].v);
  const auto* arenas = std::get_if<meta::RangeReply>(&reply.ops[1].v);
  if (!epochs || !arenas || epochs->kvs.empty()) return Reason::kCorrupt;
  ETCFS_TRY(const Epoch epoch, meta::decode_epoch(epochs->kvs[0].value));
  if (epoch != session_.epoch()) return Reason::kFenced;
  if (arenas->kvs.empty()) {
    directory_.update(n, {});
    return false;
  }
  const Result<meta::Arena> summary = meta::decode_arena(arenas->kvs[0].value);
  if (!summary) {
    directory_.report_damage(n, "the summary does not decode");
    return false;
  }
  directory_.update(n, {*summary, arenas->kvs[0].mod_revision});
  return session_.is_self(summary->owner, summary->owner_epoch) && !releasing_.contains(n);
}

// A partial last arena may have grown under its previous owner, which has then updated `super`.
Result<bool> ArenaOwnership::confirm_fully_visible(ArenaNo n) {
  if (geometry_.visible_span(n).blocks == geometry_.arena_blocks()) return true;
  ETCFS_TRY(const meta::RangeReply reply, session_.read({session_.keys().super(), {}}));
  const auto super = meta::decode_super(reply.kvs.empty() ? "" : reply.kvs[0].value);
  if (!super) return false;
  grow(super->device_blocks);
  return geometry_.fully_visible(n);
}

Result<void> ArenaOwnership::load(ArenaNo n, const meta::Arena& summary) {
  inbox_.open(n);
  ETCFS_TRY(ArenaMap map, maps_.load(n));
  ETCFS_TRY(const ArenaPins pins, maps_.load_pins(n));
  ETCFS_CHECK(inbox_.load(n));
  if (map.published_blocks() != summary.used_blocks) {
    directory_.report_damage(n, fmt::format("the summary counts {} used blocks, the map {}",
                                            summary.used_blocks, map.published_blocks()));
    return Reason::kCorrupt;
  }
  allocator_.add(n, std::move(map), rt::now());
  maps_.set_pins(n, pins, summary.retained_blocks);
  unmerged_.erase(n);
  if (inbox_.merges_pending()) wakeup_.signal();
  return {};
}

// --- Choosing arenas

Result<bool> ArenaOwnership::claim_any() {
  if (!directory_.loaded()) return refresh_and_claim_any();
  const Time start = rt::now();
  std::set<ArenaNo> tried;
  ETCFS_TRY(const bool claimed, claim_emptiest(tried));
  if (claimed) return true;
  return directory_.refreshed_at() < start ? refresh_and_claim_any() : claim_with_freed_keys(tried);
}

Result<bool> ArenaOwnership::refresh_and_claim_any() {
  ETCFS_CHECK(directory_.refresh());
  std::set<ArenaNo> tried;
  ETCFS_TRY(const bool claimed, claim_emptiest(tried));
  if (claimed) return true;
  return claim_with_freed_keys(tried);
}

// Without the merge, the caller would see no new space and go on to claim every arena.
Result<bool> ArenaOwnership::claim_and_merge(ArenaNo n) {
  ETCFS_TRY(const bool claimed, claim(n));
  if (claimed && inbox_.has_keys(n)) inbox_.merge_all();
  return claimed;
}

Result<bool> ArenaOwnership::claim_emptiest(std::set<ArenaNo>& tried) {
  const std::uint32_t count = geometry_.arena_count();
  while (queue_.may_claim()) {
    // A random start keeps nodes from competing for the same arena.
    const auto start = static_cast<std::uint32_t>(rt::Runtime::current().random_below(count));
    std::optional<ArenaNo> best;
    for (std::uint32_t i = 0; i < count; ++i) {
      const ArenaNo n{(start + i) % count};
      const std::uint64_t blocks = directory_.free_blocks(n);
      if (blocks == 0 || !claimable(n) || tried.contains(n)) continue;
      if (!best || blocks > directory_.free_blocks(*best)) best = n;
      if (blocks == geometry_.arena_blocks()) break;
    }
    if (!best) return false;
    tried.insert(*best);
    ETCFS_TRY(const bool claimed, claim_and_merge(*best));
    if (claimed) return true;
  }
  return false;
}

// Advances `from` past that arena's keys.
Result<std::optional<ArenaNo>> ArenaOwnership::next_with_freed_keys(std::string& from) const {
  const meta::Keys& keys = session_.keys();
  while (true) {
    ETCFS_TRY(const meta::RangeReply reply, session_.read(first_key(from, keys.all("freed"))));
    if (reply.kvs.empty()) return std::optional<ArenaNo>();
    const auto key = keys.parse_freed(reply.kvs[0].key);
    from = key ? meta::prefix_end(keys.arena_freed(key->arena)) : reply.kvs[0].key + '\0';
    if (key) return std::optional(key->arena);
  }
}

// An arena with a full map gains free blocks when its freed/ keys are merged.
Result<bool> ArenaOwnership::claim_with_freed_keys(std::set<ArenaNo>& tried) {
  for (std::string from = session_.keys().all("freed"); queue_.may_claim();) {
    ETCFS_TRY(const std::optional<ArenaNo> n, next_with_freed_keys(from));
    if (!n) return false;
    if (!claimable(*n) || !tried.insert(*n).second) continue;
    ETCFS_TRY(const bool claimed, claim_and_merge(*n));
    if (claimed) return true;
  }
  return false;
}

Result<void> ArenaOwnership::recover() {
  ETCFS_CHECK(directory_.refresh());
  for (ArenaNo n{0}; geometry_.exists(n); ++n.v)
    if (!directory_.record(n).summary.owner.empty() && claimable(n)) ETCFS_CHECK(claim(n));
  return {};
}

Result<bool> ArenaOwnership::take_over(std::span<const DeviceRange> ranges) {
  std::set<ArenaNo> arenas = geometry_.arenas_of(ranges);
  const auto locked = lock();
  bool gained = std::any_of(arenas.begin(), arenas.end(), [&](ArenaNo n) {
    const OwnedArena* arena = allocator_.find(n);
    return arena && arena->closed() && !arena->damaged;
  });
  if (gained) allocator_.reopen_all();
  std::erase_if(arenas, [&](ArenaNo n) { return allocator_.find(n) != nullptr; });
  if (!arenas.empty()) ETCFS_CHECK(directory_.refresh());
  for (const ArenaNo n : arenas) {
    if (!claimable(n)) continue;
    ETCFS_TRY(const bool claimed, claim(n));
    gained = gained || claimed;
  }
  return gained;
}

void ArenaOwnership::claim_to_watermark() {
  while (allocator_.running_low() && next_search_ <= rt::now()) {
    const auto locked = lock();
    if (!allocator_.running_low() || !queue_.may_claim()) return;
    allocator_.reopen_all();
    if (!allocator_.running_low()) return;
    const bool claimed = claim_any().value_or(false);
    if (!session_.usable()) return;
    if (!claimed) next_search_ = rt::now() + kFailedSearchDelay;
  }
}

void ArenaOwnership::note_freed_key(ArenaNo n) {
  if (unmerged_.insert(n).second) wakeup_.signal();
}

// A free can race with the release of its arena. After its own commit, the releasing node reads
// freed/ and the freeing node reads the summary, so at least one of them sees the other's change.
void ArenaOwnership::claim_unmerged() {
  if ((unmerged_.empty() && released_.empty()) || !queue_.may_claim()) return;
  if (const Time due = directory_.refreshed_at() + kMinRefreshInterval; due > rt::now())
    return wakeup_.signal_at(due);
  if (!check_released()) return;
  std::set<ArenaNo> todo = std::exchange(unmerged_, {});
  const bool current = session_.stream().sync() && directory_.refresh();
  const Time until = rt::now() + kMinRefreshInterval;  // the caller has other work
  while (current && !todo.empty() && session_.usable() && rt::now() < until) {
    const auto locked = lock();  // for one arena at a time, because writers wait for it
    if (!queue_.may_claim()) break;
    const ArenaNo n = todo.extract(todo.begin()).value();
    if (claimable(n) && !inbox_.had_damaged_key(n)) (void)claim_and_merge(n);
  }
  if (current && !todo.empty()) wakeup_.signal();
  unmerged_.merge(todo);
}

// A node may unmount or die before it has claimed the arenas in which it freed blocks.
Result<void> ArenaOwnership::find_unmerged() {
  if (rt::now() < next_unmerged_search_) return {};
  for (std::string from = session_.keys().all("freed"); queue_.may_claim();) {
    ETCFS_TRY(const std::optional<ArenaNo> n, next_with_freed_keys(from));
    if (!n) {
      next_unmerged_search_ = rt::now() + kUnmergedSearchInterval;
      break;
    }
    if (!allocator_.find(*n)) note_freed_key(*n);
  }
  return {};
}

Result<void> ArenaOwnership::check_released() {
  while (!released_.empty()) {
    const ArenaNo n = released_.extract(released_.begin()).value();
    const std::string prefix = session_.keys().arena_freed(n);
    ETCFS_TRY(const meta::RangeReply reply, session_.read(first_key(prefix, prefix)));
    if (!reply.kvs.empty()) unmerged_.insert(n);
  }
  return {};
}

// --- Releasing

void ArenaOwnership::release(ArenaNo n) {
  const OwnedArena& arena = *allocator_.find(n);
  if (arena.writes != 0 || arena.unpublished != 0)
    ETCFS_LOG_WARN("releasing an arena with uncommitted allocations", log::field("arena", n.v),
                   log::field("writes", arena.writes),
                   log::field("unpublished", arena.unpublished));
  const meta::Arena counts{{}, {}, arena.summary(), arena.map.retained_blocks()};
  const bool writing = arena.writes != 0;
  allocator_.remove(n);
  inbox_.close(n);
  if (writing) {
    directory_.set_unowned(n, counts);  // not in etcd: no node may claim it until the writes end
  } else {
    store_unowned(n, counts);
  }
}

void ArenaOwnership::store_unowned(ArenaNo n, const meta::Arena& counts) {
  directory_.set_unowned(n, counts);
  releasing_.insert(n);
  meta::Step step;
  step.put(session_.keys().arena(n), meta::encode(directory_.record(n).summary));
  session_.on_commit(step, [this, n] {
    releasing_.erase(n);
    released_.insert(n);
    wakeup_.signal();
  });
  session_.stream().append(std::move(step));
}

}  // namespace etcfs::block
