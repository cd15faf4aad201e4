// What each record adds to the usage of its volume (docs/format/volumes.md). The metadata sizes
// approximate the room in etcd. They are part of the stored format, and do not depend on the
// encoding, so that a change of times or of the record layout leaves the usage as it is.
#pragma once

#include <sys/stat.h>

#include <algorithm>
#include <cstdint>
#include <span>
#include <string_view>

#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/volumes.h"

namespace etcfs::meta {

inline constexpr std::int64_t kExtentUsage = 32;

inline std::int64_t entry_usage(std::string_view name) { return 96 + std::ssize(name); }
inline std::int64_t xattr_usage(std::string_view name, std::string_view value) {
  return 8 + std::ssize(name) + std::ssize(value);
}
std::int64_t xattr_usage(const Inode& inode);
// Both omit the extents.
inline std::int64_t inode_metadata(const Inode& inode) {
  return 192 + std::ssize(inode.symlink) + xattr_usage(inode);
}
inline Amount inode_usage(const Inode& inode) {
  return {.inodes = 1, .metadata = inode_metadata(inode)};
}
// What an inode adds to the metadata of its user and its group. Its record does not have its names,
// so each counts the same. The limit of the owner's blocks bounds the extents.
inline constexpr std::int64_t kOwnedNameUsage = 128;
inline std::int64_t owned_metadata(std::int64_t of_inode, std::uint32_t mode, std::uint32_t nlink) {
  return of_inode + kOwnedNameUsage * (S_ISDIR(mode) ? 1 : std::max<std::int64_t>(nlink, 1));
}
inline std::int64_t owned_metadata(const Inode& inode) {
  return owned_metadata(inode_metadata(inode), inode.mode, inode.nlink);
}
// The fixed part covers one sum, so that no block ever takes more than kExtentUsage.
inline std::int64_t extent_metadata(const Extent& extent) {
  const std::int64_t sums = std::ssize(extent.sums.values());
  return kExtentUsage + (sums > 1 ? 4 * (sums - 1) : 0);
}
Amount extent_usage(std::span<const Extent> extents);
// Of an i/, d/ or x/ record. A value that does not decode counts as an empty one.
Amount record_usage(const Keys& keys, const KeyValue& stored);

// What a small file with its directory entry takes in etcd's database, rounded up.
inline constexpr std::uint64_t kEtcdBytesPerInode = 512;
// The room in etcd that a new tree needs. Extents and attributes take about half as much again
// there as in a manifest.
inline std::uint64_t etcd_bytes_of_tree(std::uint64_t inodes, std::uint64_t manifest_bytes) {
  return std::max(inodes * kEtcdBytesPerInode, manifest_bytes / 2 * 3);
}
inline std::uint64_t etcd_bytes_of_clone(const Snapshot& origin) {
  return etcd_bytes_of_tree(static_cast<std::uint64_t>(origin.usage.inodes), origin.manifest_bytes);
}

// A sum that damaged extents cannot make overflow.
void add_usage(Amount& sum, Amount more);

// The metadata limit that goes with the other two limits, and leaves room beyond `used` bytes.
std::int64_t automatic_metadata_limit(Amount limit, std::int64_t used, std::uint64_t etcd_quota);
// The same for a user or a group.
std::int64_t owner_metadata_limit(Amount limit);

}  // namespace etcfs::meta
