// The entries of a lock list for released locks, which a node holds again while it rejoins.
#pragma once

#include "meta/schema/records.h"

namespace etcfs::meta {

// No process has this owner: the kernel's owners are scrambled pointers.
inline constexpr std::uint64_t kReleasedOwner = 0;

// Released locks exclude only other nodes, so they may overlap the locks of their node's processes.
inline bool released_beside_own(const AdvisoryLock& a, const AdvisoryLock& b) {
  return (a.owner == kReleasedOwner) != (b.owner == kReleasedOwner) && a.epoch == b.epoch &&
         a.node == b.node;
}

}  // namespace etcfs::meta
