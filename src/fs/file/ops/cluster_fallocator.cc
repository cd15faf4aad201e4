#include "fs/file/ops/cluster_fallocator.h"

#include <algorithm>

namespace etcfs::fs {
namespace {

bool lacks_room(const Result<void>& result) {
  return !result && (result.error() == Reason::kNoSpace || result.error() == Reason::kQuota ||
                     result.error() == Reason::kMetadataFull);
}

}  // namespace

std::uint64_t ClusterFallocator::prepare(const InodeRef& inode, const Allocation& request) {
  if (!d_.policy.may_have_clusters(inode->size())) return 0;
  d_.writer.learn_mode(*inode);
  const std::uint64_t bytes = d_.policy.cluster_blocks(*inode, inode->size()) << kBlockShift;
  if (bytes == kBlockBytes || (request.offset % bytes == 0 && request.length % bytes == 0))
    return 0;
  return d_.scheduler.throttle(inode, bytes) ? bytes : 0;
}

Result<void> ClusterFallocator::allocate(const InodeRef& inode, const Allocation& request,
                                         std::uint64_t cluster, const Exact& exact) {
  const std::uint64_t from = request.offset, to = from + request.length, size = inode->size();
  if (cluster == 0 || from >= size) return exact(from, to);
  const auto cluster_of = [&](std::uint64_t byte) {
    return Bytes{byte - byte % cluster, std::min(byte - byte % cluster + cluster, size)};
  };
  const Bytes head = cluster_of(from), tail = cluster_of(to - 1);
  if (request.what == Allocation::What::kReserve) {
    const Result<void> widened = exact(head.from, std::max(to, tail.to));
    return lacks_room(widened) ? exact(from, to) : widened;
  }
  const std::uint64_t first = from == head.from ? from : std::min(to, head.to);
  const std::uint64_t end = to >= tail.to ? to : std::max(first, tail.from);
  if (first < end) ETCFS_CHECK(exact(first, end));
  if (from < first) ETCFS_CHECK(clear_part(inode, request.what, {from, first}, head, exact));
  if (end < to) ETCFS_CHECK(clear_part(inode, request.what, {end, to}, tail, exact));
  return {};
}

Result<void> ClusterFallocator::clear_part(const InodeRef& inode, Allocation::What what, Bytes part,
                                           Bytes cluster, const Exact& exact) {
  const std::uint64_t first = cluster.from >> kBlockShift, end = blocks_of(cluster.to);
  const MapRun run = placed_at(*inode, first, end);
  if (what == Allocation::What::kPunch) {
    // A punch must not take space, as zeros in a hole or over shared blocks would. It also leaves
    // the preallocation beside it.
    if (!d_.padder.keeps_extents(*inode, first, end)) return exact(part.from, part.to);
    // Otherwise discards that are smaller than a cluster would never free anything.
    if (!has_data_outside(*inode, part, cluster)) {
      if (const Result<void> freed = exact(cluster.from, cluster.to); !lacks_room(freed))
        return freed;
    }
  } else if (run.kind == MapRun::Kind::kUnwritten && first + run.blocks == end) {
    return {};
  }
  const Result<void> written = d_.writer.write_zeros(inode, part.from, part.to);
  return lacks_room(written) ? exact(part.from, part.to) : written;
}

bool ClusterFallocator::has_data_outside(const InodeState& inode, Bytes part, Bytes cluster) {
  const std::uint64_t first = cluster.from >> kBlockShift, end = blocks_of(cluster.to);
  block::Buffer content = block::Buffer::scratch((end - first) << kBlockShift);
  if (!d_.reader.read_blocks(inode, first, end, content.data())) return true;
  const auto has_data = [&](std::uint64_t from, std::uint64_t to) {
    return std::ranges::any_of(content.span().subspan(from - cluster.from, to - from),
                               [](std::byte byte) { return byte != std::byte{0}; });
  };
  return has_data(part.to, cluster.to) || has_data(cluster.from, part.from);
}

}  // namespace etcfs::fs
