#include "fs/file/ops/cluster_padder.h"

#include <algorithm>
#include <cstring>

#include "base/metrics.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kPaddingRetryDelay = 1s;

Amount quota_of_padding(SpaceDemand demand) {
  return {.blocks = static_cast<std::int64_t>(demand.growth)};
}

}  // namespace

ClusterPadder::Parts ClusterPadder::parts_of(const InodeState& inode, std::uint64_t first,
                                             std::uint64_t end) const {
  Parts parts;
  for (std::uint64_t b = first; b < end;) {
    const auto memory = inode.data->buffered.memory_at(b, end);
    const MapRun target = memory.data ? MapRun{MapRun::Kind::kData, memory.blocks}
                                      : d_.policy.target(inode, b, b + memory.blocks);
    if (target.kind == MapRun::Kind::kData) {
      b += target.blocks;
      continue;
    }
    const MapRun old = published_at(inode, b, b + target.blocks);
    const bool needs_blocks = target.kind == MapRun::Kind::kHole;
    if (needs_blocks) parts.demand.blocks += old.blocks;
    if (old.kind == MapRun::Kind::kHole) parts.demand.growth += old.blocks;
    if (parts.runs.empty() || parts.runs.back().end != b ||
        parts.runs.back().needs_blocks != needs_blocks)
      parts.runs.push_back({b, b, needs_blocks});
    b += old.blocks;
    parts.runs.back().end = b;
  }
  return parts;
}

bool ClusterPadder::has_room(const InodeState& inode, SpaceDemand demand) const {
  return demand.blocks == 0 || (d_.ledger.has_spare(demand.blocks) &&
                                d_.ledger.within_quota(inode, quota_of_padding(demand)));
}

bool ClusterPadder::obtain_room(const InodeState& inode, SpaceDemand demand) {
  std::erase_if(refused_until_, [](const auto& item) { return item.second <= rt::now(); });
  if (refused_until_.contains(inode.rec().volume)) return false;
  const Amount quota = quota_of_padding(demand);
  if (d_.ledger.claim_spare(demand.blocks) &&
      (d_.ledger.within_quota(inode, quota) || d_.ledger.obtain_quota(inode, quota)))
    return true;
  refused_until_[inode.rec().volume] = rt::now() + kPaddingRetryDelay;
  return false;
}

ClusterPadder::Padding ClusterPadder::prepare(const InodeState& inode, std::uint64_t first,
                                              std::uint64_t end, std::uint64_t size,
                                              bool may_wait) {
  Padding padding;
  const std::uint64_t blocks = d_.policy.cluster_blocks(inode, size);
  if (blocks == 1 || keeps_extents(inode, first, end)) return padding;
  // Nothing throttles the mapped pages of a suspended node.
  if (d_.host.lease_expired()) return padding;
  for (std::uint64_t start = first - first % blocks; start < end; start += blocks) {
    const std::uint64_t stop = std::min(start + blocks, blocks_of(size));
    const std::uint64_t from = std::max(start, first), to = std::min(stop, end);
    if (!(keeps_extents(inode, start, from) && keeps_extents(inode, to, stop)) &&
        !keeps_extents(inode, from, to))
      padding.push_back({start, stop});
  }
  if (padding.empty()) return padding;
  const SpaceDemand demand =
      parts_of(inode, std::min(first, padding.front().first), std::max(end, padding.back().end))
          .demand;
  if (!has_room(inode, demand) && !(may_wait && obtain_room(inode, demand))) return {};
  for (Cluster& cluster : padding) {
    const std::uint64_t from = cluster.first << kBlockShift, to = cluster.end << kBlockShift;
    cluster.content = block::Buffer::scratch(to - from);
    // A copy of damaged data would lose the checksum that reveals it (I12).
    if (!d_.reader.read_blocks(inode, cluster.first, cluster.end, cluster.content.data()))
      return {};
    const std::uint64_t old_end = std::clamp(inode.size(), from, to);
    std::memset(cluster.content.data() + (old_end - from), 0, to - old_end);
  }
  return padding;
}

void ClusterPadder::add(InodeState& inode, const Padding& padding) {
  for (const Cluster& cluster : padding) {
    const Parts parts = parts_of(inode, cluster.first, cluster.end);
    SpaceReservation reservation(d_.ledger, inode);
    if (!has_room(inode, parts.demand) ||
        (parts.demand.blocks > 0 && !d_.ledger.reserve_spare(reservation, parts.demand.blocks)))
      continue;
    for (const Parts::Run& run : parts.runs) {
      const std::span bytes(cluster.content.data() + ((run.first - cluster.first) << kBlockShift),
                            (run.end - run.first) << kBlockShift);
      d_.buffer.add_padding(inode, run.first, bytes, run.needs_blocks ? &reservation : nullptr);
      metrics::add(metrics::Counter::kPaddingBytes, bytes.size());
    }
  }
}

}  // namespace etcfs::fs
