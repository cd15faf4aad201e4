#include "meta/schema/usage.h"

#include <algorithm>

namespace etcfs::meta {

std::int64_t xattr_usage(const Inode& inode) {
  std::int64_t bytes = 0;
  for (const auto& [name, value] : inode.xattrs) bytes += xattr_usage(name, value);
  return bytes;
}

Amount extent_usage(std::span<const Extent> extents) {
  Amount sum;
  for (const Extent& e : extents)
    add_usage(sum, {.blocks = static_cast<std::int64_t>(e.blocks), .metadata = extent_metadata(e)});
  return sum;
}

Amount record_usage(const Keys& keys, const KeyValue& stored) {
  if (const auto entry = keys.parse_dirent(stored.key))
    return {.metadata = entry_usage(entry->name)};
  if (keys.parse_extents(stored.key))
    return extent_usage(decode_extents(stored.value).value_or({}));
  if (!keys.parse_inode(stored.key)) return {};
  const Inode inode = decode_inode(stored.value).value_or({});
  return inode_usage(inode) + extent_usage(inode.extents);
}

void add_usage(Amount& sum, Amount more) {
  sum = sum + more;
  sum.blocks = std::min(sum.blocks, kMaxLimit);
}

// The limit is generous for ordinary files, and stops one volume well before etcd is full.
std::int64_t automatic_metadata_limit(Amount limit, std::int64_t used, std::uint64_t etcd_quota) {
  constexpr std::int64_t kBase = kMiB, kPerLimitedInode = 4 * kKiB, kPerSmallFile = 512;
  if (limit.blocks == 0 && limit.inodes == 0) return 0;
  const auto quota = static_cast<std::int64_t>(std::min<std::uint64_t>(etcd_quota, kMaxLimit));
  const std::int64_t files = limit.inodes != 0
                                 ? kBase + limit.inodes * kPerLimitedInode
                                 : std::max(kBase, quota / 128) + limit.blocks * kPerSmallFile;
  const std::int64_t extents = (limit.blocks != 0 ? limit.blocks : kMaxLimit) * kExtentUsage;
  return std::max(std::min(files + extents, quota / 3), used + used / 4);
}

std::int64_t owner_metadata_limit(Amount limit) {
  constexpr std::int64_t kBase = 256 * kKiB, kPerLimitedInode = 4 * kKiB, kPerBlock = 512;
  if (limit.blocks == 0 && limit.inodes == 0) return 0;
  const std::int64_t files = limit.inodes != 0
                                 ? std::min(limit.inodes, kMaxLimit) * kPerLimitedInode
                                 : std::min(limit.blocks, kMaxLimit) * kPerBlock;
  return std::min(kBase + files, kMaxLimit);
}

}  // namespace etcfs::meta
