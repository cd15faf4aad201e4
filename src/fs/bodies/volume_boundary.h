// What the operations on names must respect at the boundary of a volume.
#pragma once

#include "fs/cache/inode_state.h"
#include "meta/schema/volumes.h"

namespace etcfs::fs {

inline bool is_snapshots_name(const InodeState& directory, std::string_view name) {
  return directory.is_volume_root() && name == meta::kSnapshotsName;
}

// Like a mount point, a volume's root keeps its name.
inline Result<void> check_not_volume_root(const InodeState& inode) {
  return inode.is_volume_root() ? Reason::kBusy : Result<void>();
}

}  // namespace etcfs::fs
