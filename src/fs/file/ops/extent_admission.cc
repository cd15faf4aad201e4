#include "fs/file/ops/extent_admission.h"

#include <algorithm>

#include "meta/budget/work.h"

namespace etcfs::fs {
namespace {

// A scattered write stores a record of extents and a chunk of the free map again. One near other
// dirty data shares these.
constexpr std::uint64_t kScatteredWriteBytes = 2 * kKiB, kNearWriteBytes = 128;
constexpr std::uint64_t kSmallFileWriteBytes = 512, kNearBlocks = 16;

bool follows_buffered_data(const InodeState& inode, std::uint64_t block) {
  return block > 0 && inode.data->buffered.memory_at(block - 1, block).data != nullptr;
}

}  // namespace

std::int64_t added_extents(const InodeState& inode, std::uint64_t first, std::uint64_t end) {
  std::int64_t added = 1;
  for (std::uint64_t block = first; block < end;) {
    const MapRun run = published_at(inode, block, end);
    block += run.blocks;
    if (run.kind == MapRun::Kind::kHole) continue;
    --added;
    if (run.extent->file_block < first) ++added;
    if (run.extent->file_end() > end) ++added;
    if (added < 0) break;  // only the last extent can still leave a rest, and it goes itself
  }
  return added;
}

bool full_etcd_admits(const InodeState& inode, std::int64_t added, double fill) {
  const meta::Inode& rec = inode.rec();
  const bool small = !rec.external_extents && rec.extents.size() < meta::kInlineExtents;
  return added <= 0 || (small && fill < meta::kReserveFill);
}

bool full_etcd_admits_write(const InodeState& inode, std::uint64_t first, std::uint64_t end,
                            bool mapped, double fill) {
  if (const auto run = inode.data->buffered.memory_at(first, end);
      run.data != nullptr && first + run.blocks == end)
    return true;
  if (full_etcd_admits(inode, added_extents(inode, first, end), fill)) return true;
  if (mapped) return fill < meta::kMappedFill;
  const MapRun head = published_at(inode, first, end);
  const bool appends = first <= blocks_of(inode.size()) && end >= blocks_of(inode.size());
  const bool sequential = appends || follows_buffered_data(inode, first) ||
                          (head.kind == MapRun::Kind::kData && head.extent->file_block == first);
  const bool preallocated = published_at(inode, end - 1, end).kind == MapRun::Kind::kUnwritten;
  return (sequential || preallocated) && fill < meta::kReserveFill;
}

std::uint64_t commit_bytes(const InodeState& inode, std::uint64_t first, std::uint64_t end) {
  const BufferedData& buffered = inode.data->buffered;
  const std::uint64_t sum_bytes = 4 * (end - first);
  if (first > 0 && buffered.is_dirty(first - 1)) return sum_bytes;
  if (buffered.next_dirty(first - std::min(first, kNearBlocks), first) < first)
    return sum_bytes + kNearWriteBytes;
  return sum_bytes + (first == 0 ? kSmallFileWriteBytes : kScatteredWriteBytes);
}

}  // namespace etcfs::fs
