// Access by name to the extended attributes of an inode record, which are sorted by name.
#pragma once

#include <algorithm>
#include <string>
#include <string_view>

#include "meta/schema/records.h"

namespace etcfs::meta {

// Null if the inode has no such attribute.
inline const std::string* find_xattr(const Inode& inode, std::string_view name) {
  for (const auto& [key, value] : inode.xattrs)
    if (key == name) return &value;
  return nullptr;
}

// True if the attribute existed.
inline bool erase_xattr(Inode& inode, std::string_view name) {
  return std::erase_if(inode.xattrs, [name](const auto& x) { return x.first == name; }) > 0;
}

inline void put_xattr(Inode& inode, std::string_view name, std::string_view value) {
  erase_xattr(inode, name);
  const auto next = std::find_if(inode.xattrs.begin(), inode.xattrs.end(),
                                 [name](const auto& x) { return x.first > name; });
  inode.xattrs.emplace(next, name, value);
}

}  // namespace etcfs::meta
