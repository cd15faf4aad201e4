// Which changes of a file's extents a full etcd still takes (docs/architecture/etcd-budget.md).
// The functions need the extents of blocks [first, end), and do not block.
#pragma once

#include <cstdint>

#include "fs/file/file_data.h"

namespace etcfs::fs {

// How many extents the file gains if the blocks become one new extent. It can be negative.
std::int64_t added_extents(const InodeState& inode, std::uint64_t first, std::uint64_t end);

// For a write that is not in place, while live records take `fill` of the quota.
bool full_etcd_admits_write(const InodeState& inode, std::uint64_t first, std::uint64_t end,
                            bool mapped, double fill);
// For a change that adds `added` extents, and has no claim to the reserve but the file's size.
bool full_etcd_admits(const InodeState& inode, std::int64_t added, double fill);

// An estimate of the bytes that the writeback of such a write sends to etcd.
std::uint64_t commit_bytes(const InodeState& inode, std::uint64_t first, std::uint64_t end);

}  // namespace etcfs::fs
