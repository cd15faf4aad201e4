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
  const Time now = rt::now();
  ETCFS_TRY(const meta::RangeReply summaries, session_.read(all_summaries()));
  apply(summaries, now);
  return {};
}

void ArenaDirectory::apply(const meta::RangeReply& summaries, Time requested_at) {
  if (summaries.revision < revision_) return;  // a later read has returned first
  revision_ = summaries.revision;
  std::fill(records_.begin(), records_.end(), Record{});
  for (const meta::KeyValue& stored : summaries.kvs) {
    const auto n = session_.keys().parse_arena(stored.key);
    if (!n || !geometry_.exists(*n)) continue;  // this node has not seen the device grow yet
    if (Result<meta::Arena> summary = meta::decode_arena(stored.value)) {
      update(*n, {std::move(*summary), stored.mod_revision});
    } else {
      report_damage(*n, "the summary does not decode");
      update(*n, {{"?", {}, geometry_.arena_blocks()}, stored.mod_revision});
    }
  }
  loaded_ = true;
  refreshed_at_ = requested_at;
}

std::uint64_t ArenaDirectory::free_blocks(ArenaNo n) const {
  const std::uint64_t capacity = geometry_.capacity(n);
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
  if (!loaded_ || std::max(refreshed_at_, totals_requested_at_) + kMaxTotalsAge < now) {
    totals_requested_at_ = now;  // concurrent callers use the cached summaries
    const auto summaries = session_.kv().range(all_summaries(), {}, now + kTotalsTimeout);
    if (summaries) apply(*summaries, now);
    if (!loaded_) return summaries.error();
  }
  return cached_totals();
}

Result<SpaceTotals> ArenaDirectory::cached_totals() const {
  if (!loaded_) return Reason::kUnavailable;
  std::uint64_t free = 0, withheld = overwrite_reserve_blocks(geometry_.fs_blocks());
  for (ArenaNo n{0}; n.v < records_.size(); ++n.v) {
    const OwnedArena* own = allocator_.find(n);
    const std::uint64_t blocks = own ? own->unused() : free_blocks(n);
    free += blocks;
    if (own ? own->damaged : awaits_fencing(record(n).summary) || damaged_.contains(n))
      withheld += blocks;
  }
  free -= std::min(free, allocator_.reserved_blocks());
  return SpaceTotals{.total_blocks = geometry_.fs_blocks() - kIdentityBlocks,
                     .free_blocks = free,
                     .available_blocks = free - std::min(free, withheld),
                     .retained_blocks = retained_blocks()};
}

std::uint64_t ArenaDirectory::retained_blocks() const {
  std::uint64_t blocks = 0;
  for (const Record& record : records_) blocks += record.summary.retained_blocks;
  return blocks;
}

std::uint64_t ArenaDirectory::empty_arenas() const {
  std::uint64_t empty = 0;
  for (ArenaNo n{0}; n.v < records_.size(); ++n.v) {
    const OwnedArena* own = allocator_.find(n);
    const meta::Arena& summary = record(n).summary;
    if (own ? own->map.wholly_free() : summary.owner.empty() && summary.unavailable_blocks() == 0)
      ++empty;
  }
  return empty;
}

// An overwrite takes and frees its blocks in one step, so it never changes a count that is made at
// a single revision.
Result<bool> ArenaDirectory::cluster_has_free(std::uint64_t blocks) {
  while (true) {
    const Time now = rt::now();
    ETCFS_TRY(const meta::RangeReply summaries, session_.read(all_summaries()));
    apply(summaries, now);
    FreeCount count = count_summaries(summaries);
    const Result<void> counted = count_freed(summaries.revision, blocks, count);
    if (counted) return count.blocks >= blocks;
    if (counted.error() != Reason::kCompacted) return counted.error();
  }
}

ArenaDirectory::FreeCount ArenaDirectory::count_summaries(const meta::RangeReply& summaries) const {
  std::vector<meta::Arena> arenas(records_.size());
  for (const meta::KeyValue& stored : summaries.kvs) {
    const auto n = session_.keys().parse_arena(stored.key);
    auto summary = meta::decode_arena(stored.value);
    if (n && n->v < arenas.size() && summary) arenas[n->v] = std::move(*summary);
  }
  FreeCount count;
  for (ArenaNo n{0}; n.v < arenas.size(); ++n.v) {
    const std::uint64_t invisible = geometry_.span(n).blocks - geometry_.visible_span(n).blocks;
    const OwnedArena* own = allocator_.find(n);
    count.obtainable.push_back(own ? !own->damaged
                                   : invisible == 0 && !damaged_.contains(n) &&
                                         !awaits_fencing(arenas[n.v]));
    if (!count.obtainable.back()) continue;
    const std::uint64_t capacity = geometry_.capacity(n);
    count.blocks += capacity - std::min(capacity, arenas[n.v].unavailable_blocks() + invisible);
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
