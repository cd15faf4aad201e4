#include "block/space/arena_directory.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "block/overwrite_reserve.h"
#include "meta/paged_range.h"

namespace etcfs::block {
namespace {

constexpr Nanos kMaxTotalsAge = 1s;
constexpr Nanos kTotalsTimeout = 500ms;
constexpr std::int64_t kCountPageKeys = 500;

}  // namespace

Result<void> ArenaDirectory::refresh() {
  while (true) {
    const Result<Revision> read = read_changes(Patience::kUnlimited);
    if (read) return {};
    if (read.error() != Reason::kCompacted) return read.error();
  }
}

Result<void> ArenaDirectory::refresh(std::set<ArenaNo> arenas) {
  std::erase_if(arenas, [this](ArenaNo n) { return !geometry_.exists(n); });
  while (!arenas.empty()) {
    const std::vector<ArenaNo> batch = take_batch(arenas, session_.batch_size());
    std::vector<meta::RangeOp> ops;
    ops.reserve(batch.size());
    for (const ArenaNo n : batch) ops.push_back({session_.keys().arena(n)});
    ETCFS_TRY(const auto replies, session_.read_each(ops));
    for (std::size_t i = 0; i < batch.size(); ++i) apply(batch[i], replies[i]);
  }
  return {};
}

Result<std::set<ArenaDirectory::Owner>> ArenaDirectory::read_owners() {
  ETCFS_CHECK(refresh());
  std::set<Owner> owners;
  for (const auto& [owner, holdings] : owners_) owners.insert(owner);
  return owners;
}

// No node deletes a summary, so the keys that were put are all changes.
Result<Revision> ArenaDirectory::read_changes(Patience patience,
                                              std::vector<std::uint64_t>* unavailable) {
  const Time now = rt::now();
  SummaryScan scan{.since = loaded() ? Revision{revision_.v + 1} : Revision{}};
  scan.read = [&](const meta::RangeOp& op, Revision at) {
    return patience == Patience::kBrief ? session_.kv().range(op, at, now + kTotalsTimeout)
                                        : session_.read(op, at);
  };
  scan.visit = [&](ArenaNo n, const meta::KeyValue& stored) {
    apply(n, stored);
    if (unavailable && n.v < unavailable->size())
      (*unavailable)[n.v] = meta::decode_arena(stored.value).value_or({}).unavailable_blocks();
  };
  ETCFS_TRY(const Revision at, scan_summaries(session_.keys(), scan));
  revision_ = std::max(revision_, at);
  refreshed_at_ = std::max(refreshed_at_, now);
  return at;
}

void ArenaDirectory::apply(ArenaNo n, const meta::KeyValue& stored) {
  if (!geometry_.exists(n)) {
    if (beyond_end_[n].mod_revision < stored.mod_revision) beyond_end_[n] = stored;
    return;
  }
  if (stored.mod_revision <= record(n).modified) return;
  Result<meta::Arena> summary = meta::decode_arena(stored.value);
  if (!summary) {
    report_damage(n, "the summary does not decode");
    summary = meta::Arena{"?", {}, geometry_.arena_blocks()};
  }
  replace(n, {*summary, stored.mod_revision, summary->unavailable_blocks(), record(n).loaded});
}

void ArenaDirectory::apply(ArenaNo n, const meta::RangeReply& reply) {
  if (!reply.kvs.empty()) {
    apply(n, reply.kvs[0]);
  } else if (record(n).modified <= reply.revision) {
    replace(n, {.loaded = record(n).loaded});
  }
}

void ArenaDirectory::apply(const meta::WatchBatch& batch) {
  for (const meta::WatchEvent& event : batch.events) {
    const auto n = session_.keys().parse_arena(event.kv.key);
    if (n && event.type == meta::WatchEvent::Type::kPut) apply(*n, event.kv);
  }
  revision_ = std::max(revision_, batch.revision);
}

void ArenaDirectory::set_loaded(ArenaNo n) {
  Record changed = record(n);
  changed.loaded = true;
  replace(n, std::move(changed));
}

void ArenaDirectory::set_unowned(ArenaNo n, const meta::Arena& counts) {
  Record changed = record(n);
  changed.summary = {{}, {}, counts.used_blocks, counts.retained_blocks};
  changed.loaded = false;
  replace(n, std::move(changed));
}

void ArenaDirectory::follow_growth() {
  ArenaNo n{0};
  if (!records_.empty()) {  // the last arena may grow
    n.v = counted_.arena_count() - 1;
    tally(n, false);
  }
  counted_ = geometry_;
  records_.resize(geometry_.arena_count());
  for (; n.v < records_.size(); ++n.v) tally(n, true);
  for (const auto& [number, stored] : std::exchange(beyond_end_, {})) apply(number, stored);
}

void ArenaDirectory::replace(ArenaNo n, Record record) {
  tally(n, false);
  records_[n.v] = std::move(record);
  tally(n, true);
}

void ArenaDirectory::tally(ArenaNo n, bool add) {
  const auto change = [add](std::uint64_t& sum, std::uint64_t amount) {
    sum = add ? sum + amount : sum - amount;
  };
  const meta::Arena& summary = record(n).summary;
  change(retained_, summary.retained_blocks);
  if (record(n).modified != Revision{}) change(stored_records_, 1);
  if (record(n).loaded) return;
  change(free_, free_blocks(n));
  if (summary.owner.empty()) {
    if (summary.unavailable_blocks() == 0) change(empty_, 1);
    return;
  }
  const auto owner = owners_.try_emplace({summary.owner, summary.owner_epoch}).first;
  change(owner->second.arenas, 1);
  change(owner->second.free_blocks, free_blocks(n));
  if (owner->second.arenas == 0) owners_.erase(owner);
}

std::uint64_t ArenaDirectory::free_blocks(ArenaNo n) const {
  const std::uint64_t capacity = counted_.capacity(n);
  return capacity - std::min(capacity, record(n).summary.unavailable_blocks());
}

bool ArenaDirectory::awaits_fencing(const meta::Arena& summary) const {
  if (summary.owner.empty() || session_.is_live(summary.owner, summary.owner_epoch)) return false;
  return summary.owner != session_.node() || !ended_epochs_.contains(summary.owner_epoch);
}

void ArenaDirectory::report_damage(ArenaNo n, std::string_view problem) {
  if (!damaged_.insert(n).second) return;
  metrics::set(metrics::Gauge::kQuarantinedArenas, damaged_.size());
  ETCFS_LOG_ERROR("arena quarantined; unmount all nodes and run etcfsctl fsck --repair",
                  log::field("key", session_.keys().arena(n)),
                  log::field("map", session_.keys().arena_map(n)), log::field("problem", problem));
}

Result<SpaceTotals> ArenaDirectory::totals() {
  rt::assert_in_fiber();
  const Time now = rt::now();
  if (!loaded() || std::max(refreshed_at_, totals_requested_at_) + kMaxTotalsAge < now) {
    totals_requested_at_ = now;  // concurrent callers use the cached summaries
    const Result<Revision> read = read_changes(Patience::kBrief);
    if (!loaded()) return read.error();
  }
  return cached_totals();
}

Result<SpaceTotals> ArenaDirectory::cached_totals() const {
  if (!loaded()) return Reason::kUnavailable;
  std::uint64_t free = free_ + allocator_.unused_blocks();
  std::uint64_t withheld = overwrite_reserve_blocks(geometry_.fs_blocks());
  for (const auto& [owner, holdings] : owners_)
    if (awaits_fencing({owner.first, owner.second})) withheld += holdings.free_blocks;
  for (const ArenaNo n : damaged_)
    if (!record(n).loaded && !awaits_fencing(record(n).summary)) withheld += free_blocks(n);
  for (const ArenaNo n : allocator_.closed())
    if (const OwnedArena& own = *allocator_.find(n); own.damaged) withheld += own.unused();
  free -= std::min(free, allocator_.reserved_blocks());
  return SpaceTotals{.total_blocks = geometry_.fs_blocks() - kIdentityBlocks,
                     .free_blocks = free,
                     .available_blocks = free - std::min(free, withheld),
                     .retained_blocks = retained_blocks()};
}

// An overwrite takes and frees its blocks in one step, so it never changes a count that is made at
// a single revision.
Result<bool> ArenaDirectory::cluster_has_free(std::uint64_t blocks) {
  while (true) {
    // A copy, because newer records may arrive before the reply.
    std::vector<std::uint64_t> unavailable(records_.size());
    std::ranges::transform(records_, unavailable.begin(), &Record::stored_unavailable);
    const Result<Revision> at = read_changes(Patience::kUnlimited, &unavailable);
    if (at ? unavailable.size() != records_.size() : at.error() == Reason::kCompacted) continue;
    ETCFS_CHECK(at);
    FreeCount count = count_summaries(unavailable);
    const Result<void> counted = count_freed(*at, blocks, count);
    if (counted) return count.blocks >= blocks;
    if (counted.error() != Reason::kCompacted) return counted.error();
  }
}

ArenaDirectory::FreeCount ArenaDirectory::count_summaries(
    std::span<const std::uint64_t> unavailable) const {
  FreeCount count;
  for (ArenaNo n{0}; n.v < unavailable.size(); ++n.v) {
    const std::uint64_t invisible = geometry_.span(n).blocks - geometry_.visible_span(n).blocks;
    const OwnedArena* own = allocator_.find(n);
    count.obtainable.push_back(own ? !own->damaged
                                   : invisible == 0 && !damaged_.contains(n) &&
                                         !awaits_fencing(record(n).summary));
    if (!count.obtainable.back()) continue;
    const std::uint64_t capacity = geometry_.capacity(n);
    count.blocks += capacity - std::min(capacity, unavailable[n.v] + invisible);
  }
  return count;
}

// Adds the blocks under freed/ until the count reaches `enough`.
Result<void> ArenaDirectory::count_freed(Revision at, std::uint64_t enough,
                                         FreeCount& count) const {
  const meta::Keys& keys = session_.keys();
  meta::PagedRange pages(prefix_range(keys.all("freed"), kCountPageKeys));
  while (!pages.done() && count.blocks < enough) {
    ETCFS_TRY(const meta::RangeReply page, session_.read(pages.request(), at));
    pages.advance(page);
    for (const meta::KeyValue& stored : page.kvs) {
      const auto key = keys.parse_freed(stored.key);
      if (!key) continue;
      if (key->arena.v >= count.obtainable.size() || !count.obtainable[key->arena.v]) {
        pages.skip_to(meta::prefix_end(keys.arena_freed(key->arena)));
      } else if (const auto ranges = meta::decode_freed(stored.value)) {
        for (const DeviceRange range : *ranges) count.blocks += range.blocks;
      }
    }
  }
  return {};
}

}  // namespace etcfs::block
