// The calls of Space for a device that looks full: counting the free blocks of the whole cluster,
// making all nodes commit their pending frees, and requesting one particular arena.
//
// The requests use the give/ and gave/ keys (space_share.cc), so a crash leaves nothing to repair.
#include <algorithm>
#include <string>
#include <vector>

#include "block/space_impl.h"
#include "meta/paged_range.h"

namespace etcfs::block {
namespace {

constexpr Nanos kReplyTimeout = 10s;  // for a node that neither replies nor gets fenced
constexpr Nanos kLocalFreesTimeout = 2s;
constexpr Nanos kPollInterval = 10ms;
constexpr std::int64_t kFreedPage = 500;

struct FreeCount {
  std::uint64_t blocks = 0;
  std::vector<bool> obtainable;  // by arena number
};

FreeCount count_summaries(const Space::Impl& s, const meta::RangeReply& summaries) {
  std::vector<meta::Arena> arenas(s.records.size());
  for (const meta::KeyValue& found : summaries.kvs) {
    const auto n = s.keys.parse_arena(found.key);
    auto arena = meta::decode_arena(found.value);
    if (n && n->v < arenas.size() && arena) arenas[n->v] = std::move(*arena);
  }
  FreeCount count;
  for (std::uint32_t i = 0; i < arenas.size(); ++i) {
    const ArenaNo n{i};
    const std::uint64_t invisible = s.geometry.span(n).blocks - s.geometry.visible_span(n).blocks;
    count.obtainable.push_back(
        s.allocator.find(n) != nullptr
            ? !s.allocator.find(n)->damaged
            : (invisible == 0 && !s.broken.contains(n) && !s.quarantined(arenas[i])));
    if (!count.obtainable.back()) continue;
    const std::uint64_t capacity = s.geometry.capacity(n);
    count.blocks += capacity - std::min(capacity, arenas[i].used_blocks + invisible);
  }
  return count;
}

// Adds the blocks under freed/ until the count reaches `enough`.
Result<void> count_freed(Space::Impl& s, Revision at, std::uint64_t enough, FreeCount& count) {
  meta::RangeOp op{s.keys.all("freed"), meta::prefix_end(s.keys.all("freed"))};
  op.limit = kFreedPage;
  for (meta::PagedRange pages(op); !pages.done() && count.blocks < enough;) {
    ETCFS_TRY(const meta::RangeReply page, s.session.read(pages.request(), at));
    pages.advance(page);
    for (const meta::KeyValue& found : page.kvs) {
      const auto key = s.keys.parse_freed(found.key);
      if (!key) continue;
      if (key->arena.v >= count.obtainable.size() || !count.obtainable[key->arena.v]) {
        pages.skip_to(meta::prefix_end(s.keys.arena_freed(key->arena)));
      } else if (const auto ranges = meta::decode_freed(found.value)) {
        for (const DeviceRange range : *ranges) count.blocks += range.blocks;
      }
    }
  }
  return {};
}

// Queues a request and waits for the replies of `nodes`. The caller holds ask_mu and withdraws it.
Result<void> request(Space::Impl& s, std::uint64_t what, const std::map<NodeName, Epoch>& nodes) {
  ETCFS_TRY(const Revision want, s.put_want(what));
  const auto replied = [&](const auto& node) {
    return s.has_answered(node.first, node.second, want, s.answers);
  };
  const Time until = rt::now() + kReplyTimeout;
  while (!std::all_of(nodes.begin(), nodes.end(), replied) && rt::now() < until) {
    ETCFS_CHECK(s.session.usable());
    s.news.wait_until(rt::now() + kPollInterval);
  }
  return {};
}

}  // namespace

bool Space::Impl::quarantined(const meta::Arena& arena) const {
  if (arena.owner.empty() || session.is_live(arena.owner, arena.owner_epoch)) return false;
  return arena.owner != guard.node() || !proven_dead.contains(arena.owner_epoch);
}

// An overwrite takes and frees its blocks in one step, so it never changes a count that is made at
// a single revision.
Result<bool> Space::cluster_has_free(std::uint64_t blocks) {
  Impl& s = *impl_;
  const std::string prefix = s.keys.all("arena");
  while (true) {
    const Time at = rt::now();
    ETCFS_TRY(const meta::RangeReply summaries, s.session.read({prefix, meta::prefix_end(prefix)}));
    s.see_records(summaries, at);
    FreeCount count = count_summaries(s, summaries);
    const Result<void> counted = count_freed(s, summaries.revision, blocks, count);
    if (counted) return count.blocks >= blocks;
    if (counted.error() != Reason::kCompacted) return counted.error();
  }
}

Result<void> Space::commit_pending_frees() {
  Impl& s = *impl_;
  const std::uint64_t call = ++s.calls;
  const Locked lock(s.ask_mu);
  if (s.frees_committed_up_to >= call) return {};  // by a round that began after this call
  const std::uint64_t covered = s.calls;
  auto others = s.members ? s.members() : std::map<NodeName, Epoch>();
  others.erase(s.guard.node());
  if (!others.empty()) {
    const Result<void> replied = request(s, Impl::kWantFrees, others);
    s.withdraw_want();
    ETCFS_CHECK(replied);
  }
  const Time until = rt::now() + kLocalFreesTimeout;
  while (s.frees_pending() && rt::now() < until) {
    ETCFS_CHECK(s.session.usable());
    if (s.hurry) s.hurry();
    rt::sleep_for(kPollInterval);
  }
  ETCFS_CHECK(s.stream.sync());
  s.frees_committed_up_to = covered;
  return {};
}

Result<void> Space::request_arenas(std::span<const DeviceRange> ranges) {
  Impl& s = *impl_;
  ETCFS_CHECK(take_over(ranges));  // also refreshes the records
  std::set<ArenaNo> arenas;
  s.geometry.for_each_part(ranges, [&](ArenaNo n, DeviceRange) { arenas.insert(n); });
  const Locked lock(s.ask_mu);
  for (const ArenaNo n : arenas) {
    if (n.v >= s.records.size() || s.broken.contains(n)) continue;
    const meta::Arena arena = s.records[n.v].arena;
    if (s.allocator.find(n) != nullptr || arena.owner.empty() || s.quarantined(arena)) continue;
    const Result<void> replied =
        request(s, Impl::kWantArena | n.v, {{arena.owner, arena.owner_epoch}});
    const Result<bool> taken = replied ? take_over(ranges) : Result<bool>(replied.error());
    s.withdraw_want();
    if (!taken) return taken.error();
  }
  return {};
}

void Space::set_members(std::function<std::map<NodeName, Epoch>()> members) {
  impl_->members = std::move(members);
}

Space::PendingFree::PendingFree(Space& space) : space_(space) { ++space_.impl_->deletions; }
Space::PendingFree::~PendingFree() { --space_.impl_->deletions; }

}  // namespace etcfs::block
