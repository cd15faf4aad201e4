// Truncate. Shrinking drops what is in memory and remembers the lowest new end (FileData::cut); the
// extents behind it are void at once and leave etcd with the next publication. Growing makes the
// rest of the last block zeros.
#include <algorithm>
#include <cstring>

#include "fs/file/file_io_impl.h"

namespace etcfs::fs {

Result<void> FileIo::Impl::truncate(const InodeRef& inode, std::uint64_t new_size) {
  if (new_size > kMaxFileBytes) return Reason::kFileTooBig;
  ETCFS_CHECK(extents.load(inode));
  DataUse data(inode);
  std::lock_guard lock(data->lock);
  if (rt::cancelled()) return Reason::kInterrupted;
  if (new_size > inode->size)
    ETCFS_CHECK(grow(inode, new_size));
  else
    buffer.truncate(*inode, new_size);  // to the size that it has: what is reserved behind it goes
  inode->size = new_size;
  buffer.touch(inode);
  return {};
}

Result<void> FileIo::Impl::grow(const InodeRef& inode, std::uint64_t new_size) {
  WritePlan plan(ledger, *inode);

  while (true) {
    plan.gap_block = gap_block(*inode, new_size);
    if (!plan.gap_block) return {};
    const std::uint64_t block = *plan.gap_block;
    const FileData& data = *inode->data;
    if (!plan.has_edge(block) && !data.memory_at(block, block + 1).data && !data.copy_of(block)) {
      Edge edge{block, block::Buffer::allocate(kBlockBytes)};
      ETCFS_CHECK(reader.read_blocks(*inode, block, block + 1, edge.content.data()));
      plan.edges.push_back(std::move(edge));
      continue;
    }
    const SpaceDemand demand = demand_of(*inode, plan);
    if (demand.blocks <= plan.held.blocks()) break;
    ETCFS_CHECK(reserve_for(inode, plan, demand));
  }
  take_gap(*inode, plan);
  return {};
}

}  // namespace etcfs::fs
