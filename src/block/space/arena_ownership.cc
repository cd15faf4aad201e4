#include "block/space/arena_ownership.h"

#include <algorithm>
#include <optional>
#include <string>
#include <utility>

#include "base/log.h"
#include "meta/schema/volume_keys.h"
#include "rt/pacer.h"

namespace etcfs::block {
namespace {

constexpr Nanos kFailedSearchDelay = 1s;
constexpr Nanos kMinRefreshInterval = 200ms;
constexpr Nanos kUnmergedSearchInterval = 60s;
constexpr std::size_t kLoadedAtStart = 8;
constexpr std::size_t kUnmergedPerTurn = 480;
constexpr std::size_t kMissesPerRefresh = 3;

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

// --- Claiming

bool ArenaOwnership::claimable(ArenaNo n) const {
  if (!geometry_.exists(n) || !geometry_.fully_visible(n)) return false;
  if (allocator_.find(n) || releasing_.contains(n) || directory_.damaged().contains(n))
    return false;
  // The current epoch is listed as the owner if a claim was interrupted before its reply.
  const meta::Arena& summary = directory_.record(n).summary;
  return summary.owner.empty() ||
         (summary.owner == session_.node() && !directory_.awaits_fencing(summary));
}

Result<bool> ArenaOwnership::claim_each(std::set<ArenaNo> arenas) {
  bool any = false;
  while (!arenas.empty()) {
    ETCFS_TRY(const bool claimed,
              claim_batch(take_batch(arenas, session_.batch_size(kRangesPerArena))));
    any = any || claimed;
  }
  return any;
}

Result<bool> ArenaOwnership::claim_batch(std::vector<ArenaNo> arenas) {
  ETCFS_TRY(const auto owned, swap_owners(std::exchange(arenas, {})));
  for (const ArenaNo n : owned) {
    inherited_.insert(n);  // so that an unmount releases it if the rest fails
    inbox_.open(n);
  }
  for (const ArenaNo n : owned) {
    ETCFS_TRY(const bool visible, confirm_fully_visible(n));
    if (visible) {
      arenas.push_back(n);
    } else {
      store_unowned(n, directory_.record(n).summary);
    }
  }
  ETCFS_TRY(auto all, read_arenas(session_, geometry_, arenas,
                                  {.map = true, .freed = true, .creation = true}));
  bool any = false;
  for (ArenaRecords& records : all) {
    if (any) rt::yield_to_all();
    const ArenaNo n = records.number;
    const meta::Arena summary = directory_.record(n).summary;
    if (load(std::move(records), summary)) {
      any = true;
    } else {
      store_unowned(n, summary);
    }
  }
  return any;
}

// After an unknown outcome, the same transaction is sent again. At most one copy passes the
// compares, and the failure branch shows whether an earlier copy did.
Result<std::vector<ArenaNo>> ArenaOwnership::swap_owners(std::vector<ArenaNo> arenas) {
  std::vector<ArenaNo> swapped;
  while (true) {
    std::erase_if(arenas, [this](ArenaNo n) { return !claimable(n); });
    if (arenas.empty()) return swapped;
    std::map<ArenaNo, Revision> expected;
    for (const ArenaNo n : arenas) expected[n] = directory_.record(n).modified;
    ETCFS_CHECK(try_swap(std::exchange(arenas, {})));
    bool any_changed = false;
    for (const auto& [n, modified] : expected) {
      const ArenaDirectory::Record& found = directory_.record(n);
      const bool changed = found.modified != modified;
      const bool done = changed && session_.is_self(found.summary.owner, found.summary.owner_epoch);
      (done ? swapped : arenas).push_back(n);
      any_changed = any_changed || changed;
    }
    if (!any_changed) return swapped;
  }
}

// Whichever branch runs, the directory has the current summaries afterwards.
Result<void> ArenaOwnership::try_swap(std::span<const ArenaNo> arenas) {
  meta::Txn txn{.compares = {session_.guard().compare()}, .failure = {session_.guard().read()}};
  for (const ArenaNo n : arenas) {
    const std::string key = session_.keys().arena(n);
    meta::Arena summary = directory_.record(n).summary;
    summary.owner = session_.node();
    summary.owner_epoch = session_.epoch();
    txn.compares.push_back({.key = key, .number = directory_.record(n).modified.v});
    txn.success.emplace_back(meta::PutOp{key, meta::encode(summary)});
    txn.failure.emplace_back(meta::RangeOp{key});
  }
  ETCFS_TRY(meta::TxnReply reply, session_.send(txn));
  if (reply.succeeded) {
    for (std::size_t i = 0; i < arenas.size(); ++i)
      directory_.apply(arenas[i],
                       meta::KeyValue{.value = std::get<meta::PutOp>(txn.success[i]).value,
                                      .mod_revision = reply.revision});
    return {};
  }
  if (!session_.guard().holds(std::get<meta::RangeReply>(reply.ops.at(0).v)))
    return Reason::kFenced;
  for (std::size_t i = 0; i < arenas.size(); ++i) {
    auto& found = std::get<meta::RangeReply>(reply.ops.at(i + 1).v);
    found.revision = reply.revision;
    directory_.apply(arenas[i], found);
  }
  return {};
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

// Returns false if the arena is damaged.
bool ArenaOwnership::load(ArenaRecords records, const meta::Arena& summary) {
  const ArenaNo n = records.number;
  Result<ArenaMap> map = maps_.decode(n, records.map.kvs);
  if (!map || !records.pins) {
    directory_.report_damage(n, "the map or the pins do not decode");
    return false;
  }
  if (map->published_blocks() != summary.used_blocks) {
    directory_.report_damage(n, fmt::format("the summary counts {} used blocks, the map {}",
                                            summary.used_blocks, map->published_blocks()));
    return false;
  }
  inbox_.load(n, std::move(records.freed));
  allocator_.add(n, std::move(*map), rt::now());
  allocator_.set_pins(n, *records.pins, BlockAllocator::PinUpdate::kReplaceWithHolds);
  maps_.store_retained(n, summary.retained_blocks);
  directory_.set_loaded(n);
  inherited_.erase(n);
  unmerged_.erase(n);
  if (inbox_.has_keys(n)) wakeup_.signal();
  ETCFS_LOG_DEBUG("arena claimed", log::field("arena", n.v),
                  log::field("free", allocator_.find(n)->map.free_blocks()));
  return true;
}

// --- Choosing arenas

Result<bool> ArenaOwnership::claim_any() {
  if (!directory_.loaded()) return refresh_and_claim_any();
  const Time start = rt::now();
  ETCFS_TRY(const auto claimed, claim_emptiest(1));
  if (claimed) return true;
  return directory_.refreshed_at() < start ? refresh_and_claim_any() : claim_with_freed_keys();
}

Result<bool> ArenaOwnership::refresh_and_claim_any() {
  ETCFS_CHECK(directory_.refresh());
  ETCFS_TRY(const auto claimed, claim_emptiest(1));
  if (claimed) return true;
  return claim_with_freed_keys();
}

// Without the merge, the caller would see no new space and go on to claim every arena.
Result<bool> ArenaOwnership::claim_and_merge(ArenaNo n) {
  ETCFS_TRY(const bool claimed, claim(n));
  if (claimed && inbox_.has_keys(n)) {
    inbox_.merge_all();
    if (allocator_.running_low()) ETCFS_CHECK(session_.stream().sync());
  }
  return claimed;
}

// The reservations of the previous process may depend on inherited arenas, so those do not wait for
// this node's turn.
std::optional<ArenaNo> ArenaOwnership::find_emptiest(std::uint64_t least_free,
                                                     const std::set<ArenaNo>& except) const {
  const bool any = queue_.may_claim();
  if (!any && inherited_.empty()) return std::nullopt;
  const std::uint32_t count = geometry_.arena_count();
  // A random start keeps nodes from competing for the same arena.
  const auto start = static_cast<std::uint32_t>(rt::Runtime::current().random_below(count));
  std::optional<ArenaNo> best;
  for (std::uint32_t i = 0; i < count && least_free <= geometry_.arena_blocks(); ++i) {
    const ArenaNo n{(start + i) % count};
    const std::uint64_t blocks = directory_.free_blocks(n);
    if (blocks < least_free || !claimable(n) || except.contains(n)) continue;
    if (!any && !inherited_.contains(n)) continue;
    best = n;
    least_free = blocks + 1;
  }
  return best;
}

// A miss is an arena that another node has claimed or filled since its summary was read.
Result<std::optional<ArenaNo>> ArenaOwnership::claim_emptiest(std::uint64_t least_free) {
  for (std::set<ArenaNo> tried; const auto best = find_emptiest(least_free, tried);) {
    tried.insert(*best);
    const std::uint64_t expected = directory_.free_blocks(*best);
    ETCFS_TRY(const bool claimed, claim_and_merge(*best));
    if (claimed && directory_.free_blocks(*best) >= expected / 2) return best;
    if (claimed || tried.size() % kMissesPerRefresh == 0) ETCFS_CHECK(directory_.refresh());
    if (claimed && directory_.free_blocks(*best) >= least_free) return best;
  }
  return std::optional<ArenaNo>();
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
Result<bool> ArenaOwnership::claim_with_freed_keys() {
  for (std::string from = session_.keys().all("freed"); queue_.may_claim();) {
    ETCFS_TRY(const std::optional<ArenaNo> n, next_with_freed_keys(from));
    if (!n) return false;
    ETCFS_TRY(const bool claimed, claim_and_merge(*n));
    if (claimed) return true;
  }
  return false;
}

// The arenas of earlier epochs change their owner now, because only this process has the proof.
Result<void> ArenaOwnership::recover() {
  ETCFS_CHECK(directory_.refresh());
  std::set<ArenaNo> earlier, retaining;
  rt::Pacer pacer;
  for (ArenaNo n{0}; geometry_.exists(n); ++n.v, pacer.step()) {
    const meta::Arena& summary = directory_.record(n).summary;
    if (summary.owner.empty() || !claimable(n)) continue;
    std::set<ArenaNo>& list = summary.owner_epoch == session_.epoch() ? inherited_ : earlier;
    list.insert(list.end(), n);
    if (&list == &earlier && summary.retained_blocks > 0) retaining.insert(retaining.end(), n);
  }
  // A settle job from before the join neither waits for this epoch nor recounts its arenas.
  if (!retaining.empty()) {
    const std::string jobs = meta::VolumeKeys(session_.keys()).jobs(meta::JobKind::kSettle);
    ETCFS_TRY(const meta::RangeReply settling, session_.read(first_key(jobs, jobs)));
    if (!settling.kvs.empty()) ETCFS_CHECK(claim_each(std::move(retaining)));
  }
  while (!earlier.empty()) {
    ETCFS_TRY(const auto owned, swap_owners(take_batch(earlier, session_.batch_size())));
    inherited_.insert(owned.begin(), owned.end());
  }
  std::vector<ArenaNo> emptiest(std::min(kLoadedAtStart, inherited_.size()));
  std::partial_sort_copy(inherited_.begin(), inherited_.end(), emptiest.begin(), emptiest.end(),
                         [this](ArenaNo a, ArenaNo b) {
                           return directory_.free_blocks(a) > directory_.free_blocks(b);
                         });
  ETCFS_CHECK(claim_each({emptiest.begin(), emptiest.end()}));
  return {};
}

Result<bool> ArenaOwnership::take_over(std::span<const DeviceRange> ranges) {
  std::set<ArenaNo> arenas = geometry_.arenas_of(ranges);
  const auto locked = lock();
  const bool reopened = std::any_of(arenas.begin(), arenas.end(), [&](ArenaNo n) {
    const OwnedArena* arena = allocator_.find(n);
    return arena && arena->closed() && !arena->damaged;
  });
  if (reopened) allocator_.reopen_all();
  std::erase_if(arenas, [&](ArenaNo n) { return allocator_.find(n) != nullptr; });
  if (std::ranges::any_of(arenas, [this](ArenaNo n) { return releasing_.contains(n); }))
    ETCFS_CHECK(session_.stream().sync());
  std::set<ArenaNo> doubtful = arenas;  // the claim itself checks the summaries of the others
  std::erase_if(doubtful, [this](ArenaNo n) { return claimable(n); });
  ETCFS_CHECK(directory_.refresh(std::move(doubtful)));
  ETCFS_TRY(const bool claimed, claim_each(std::move(arenas)));
  return claimed || reopened;
}

Result<bool> ArenaOwnership::claim_inherited(std::span<const DeviceRange> ranges) {
  std::set<ArenaNo> arenas = geometry_.arenas_of(ranges);
  std::erase_if(arenas, [this](ArenaNo n) { return !inherited_.contains(n); });
  if (arenas.empty()) return false;
  const auto locked = lock();
  return claim_each(std::move(arenas));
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
  if (next_unmerged_claim_ > rt::now()) return wakeup_.signal_at(next_unmerged_claim_);
  next_unmerged_claim_ = rt::now() + kMinRefreshInterval;
  if (!check_released()) return;
  const std::vector<ArenaNo> batch = take_batch(unmerged_, kUnmergedPerTurn);
  std::set<ArenaNo> todo(batch.begin(), batch.end());
  const bool current = session_.stream().sync() && directory_.refresh(todo);
  const Time until = rt::now() + kMinRefreshInterval;  // the caller has other work
  while (current && !todo.empty() && session_.usable() && rt::now() < until) {
    const auto locked = lock();  // for one arena at a time, because writers wait for it
    if (!queue_.may_claim()) break;
    const ArenaNo n = todo.extract(todo.begin()).value();
    if (claimable(n) && !inbox_.had_damaged_key(n)) (void)claim_and_merge(n);
  }
  unmerged_.merge(todo);
  if (current && !unmerged_.empty()) wakeup_.signal();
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

// Each request skips all arenas up to the next one that has a key.
Result<void> ArenaOwnership::check_released() {
  for (std::set<ArenaNo> todo = std::exchange(released_, {}); !todo.empty();) {
    std::string from = session_.keys().arena_freed(*todo.begin());
    ETCFS_TRY(const std::optional<ArenaNo> n, next_with_freed_keys(from));
    if (!n) break;
    if (todo.contains(*n)) unmerged_.insert(*n);
    todo.erase(todo.begin(), todo.upper_bound(*n));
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
  if (writing) {
    inbox_.close(n);
    directory_.set_unowned(n, counts);  // not in etcd: no node may claim it until the writes end
  } else {
    store_unowned(n, counts);
  }
}

// Nobody else changes the summary of a live epoch, so the cached counts are exact.
void ArenaOwnership::release_inherited(ArenaNo n) {
  if (inherited_.contains(n)) store_unowned(n, directory_.record(n).summary);
}

void ArenaOwnership::release_inherited(std::size_t most) {
  for (; most > 0 && !inherited_.empty(); --most) release_inherited(*inherited_.begin());
}

void ArenaOwnership::store_unowned(ArenaNo n, const meta::Arena& counts) {
  inherited_.erase(n);
  inbox_.close(n);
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
