#include "cluster/dead_nodes/dead_space.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "base/metrics.h"
#include "block/arena.h"
#include "block/summary_scan.h"
#include "meta/paged_range.h"

namespace etcfs::cluster {
namespace {

constexpr Nanos kDeadSpacePause = 2s, kLongestPause = 60s, kDeadSpaceTimeout = 10s;
constexpr int kIdleFactor = 50;  // polling keeps etcd busy for 2 % of the time at most

meta::RangeOp all_of(const meta::Keys& keys, std::string_view kind) {
  return {keys.all(kind), meta::prefix_end(keys.all(kind))};
}

}  // namespace

Result<DeadSpaceByNode> load_dead_space(meta::Kv& kv, const meta::Keys& keys,
                                        const meta::Super& super,
                                        const std::map<NodeName, Epoch>& alive, Revision at,
                                        Time deadline) {
  DeadSpaceByNode dead;
  std::map<ArenaNo, NodeName> owners;
  block::SummaryScan scan{.at = at};
  scan.read = [&](const meta::RangeOp& op, Revision of) { return kv.range(op, of, deadline); };
  scan.visit = [&](ArenaNo number, const meta::KeyValue& item) {
    const auto arena = meta::decode_arena(item.value);
    if (number.v >= super.arenas() || !arena || arena->owner.empty()) return;
    const auto owner = alive.find(arena->owner);
    if (owner != alive.end() && owner->second == arena->owner_epoch) return;
    const std::uint64_t capacity = block::arena_capacity(super, number);
    DeadSpace& space = dead[arena->owner];
    ++space.arenas;
    space.free_blocks += capacity - std::min(capacity, arena->unavailable_blocks());
    owners[number] = arena->owner;
  };
  ETCFS_CHECK(block::scan_summaries(keys, scan));
  if (owners.empty()) return dead;
  meta::PagedRange pages({.key = keys.arena_freed(owners.begin()->first),
                          .end = meta::prefix_end(keys.arena_freed(owners.rbegin()->first)),
                          .limit = 1000});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, kv.range(pages.request(), at, deadline));
    pages.advance(page);
    for (const meta::KeyValue& item : page.kvs) {
      const auto key = keys.parse_freed(item.key);
      const auto ranges = meta::decode_freed(item.value);
      if (!key || !ranges || !owners.contains(key->arena)) continue;
      for (const meta::DeviceRange range : *ranges)
        dead[owners[key->arena]].deleted_blocks += range.blocks;
    }
  }
  return dead;
}

DeadSpaceMonitor::DeadSpaceMonitor(meta::Kv& kv, const meta::Keys& keys, Membership& membership,
                                   const FenceService& fencing, block::Space& space)
    : kv_(kv), keys_(keys), fencing_(fencing), space_(space), task_(kDeadSpacePause, [this] {
        refresh();
      }) {
  membership.on_epoch_raised([due = due_](const NodeName&, Epoch) { *due = true; });
}

Result<DeadSpaceByNode> DeadSpaceMonitor::load() {
  ETCFS_TRY(const auto owners, space_.arena_owners());
  const Time deadline = rt::now() + kDeadSpaceTimeout;
  ETCFS_TRY(const meta::RangeReply first, kv_.range({.key = keys_.super()}, {}, deadline));
  if (first.kvs.empty()) return Reason::kNotFound;
  ETCFS_TRY(const meta::Super super, meta::decode_super(first.kvs[0].value));
  ETCFS_TRY(const meta::RangeReply epochs,
            kv_.range(all_of(keys_, "epoch"), first.revision, deadline));
  std::map<NodeName, Epoch> current;
  for (const meta::KeyValue& item : epochs.kvs) {
    const auto node = keys_.parse_node("epoch", item.key);
    const auto epoch = meta::decode_epoch(item.value);
    if (node && epoch) current[*node] = *epoch;
  }
  const auto alive = [&](const auto& owner) {
    return current.contains(owner.first) && current[owner.first] == owner.second;
  };
  if (std::ranges::all_of(owners, alive)) return DeadSpaceByNode();
  return load_dead_space(kv_, keys_, super, current, first.revision, deadline);
}

void DeadSpaceMonitor::refresh() {
  if (!std::exchange(*due_, false)) return;
  const Time begin = rt::now();
  const auto dead = load();
  if (!dead || !dead->empty()) *due_ = true;
  if (!dead) return;
  report(*dead);
  if (!dead->empty())
    rt::sleep_for(std::min<Nanos>(kIdleFactor * (rt::now() - begin), kLongestPause));
}

void DeadSpaceMonitor::report(const DeadSpaceByNode& dead) {
  std::erase_if(times_seen_, [&](const auto& entry) { return !dead.contains(entry.first); });
  std::uint64_t bytes = 0;
  for (const auto& [node, space] : dead) {
    bytes += space.bytes();
    if (fencing_.returning().contains(node)) continue;
    if (++times_seen_[node] != 2) continue;  // a fence agent is often done by the second poll
    ETCFS_LOG_WARN(
        "a dead node holds space that nobody can use: once its host is off or detached from the "
        "device, run 'etcfsctl fenced'",
        log::field("node", node), log::field("bytes", space.bytes()),
        log::field("arenas", space.arenas));
  }
  metrics::set(metrics::Gauge::kDeadNodes, dead.size());
  metrics::set(metrics::Gauge::kDeadNodeBytes, bytes);
}

}  // namespace etcfs::cluster
