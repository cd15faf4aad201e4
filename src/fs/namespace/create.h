// Creation of an inode, for the operations in this folder.
#pragma once

#include <cstdint>
#include <string_view>

#include "fs/core/core.h"

namespace etcfs::fs {

struct Birth {
  std::uint32_t mode = 0;
  std::uint64_t rdev = 0;
  std::string_view symlink;
};

// Allocates and caches an inode with one name in `dir`, whose lock is held exclusively. After
// success the caller must put the inode, its entry and the directory into `txn`, and append it.
Result<InodeRef> create_inode(Core& c, Attempt& a, const Caller& caller, FamilyState& dir,
                              const Birth& what, Transaction& txn);

}  // namespace etcfs::fs
