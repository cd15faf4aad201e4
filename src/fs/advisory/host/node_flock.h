// A node's entries in the use list of a directory: pure functions. All programs of a node count as
// one owner, because its kernel orders them.
#pragma once

#include <functional>

#include "fs/advisory/host/host_locks.h"
#include "fs/advisory/lock_list.h"

namespace etcfs::fs {

using HasEnded = std::function<bool(const AdvisoryLock&)>;

// The strongest modes in a list, as the node of `self` sees it.
struct FlockStanding {
  FlockMode own = FlockMode::kNone;
  FlockMode earlier = FlockMode::kNone;  // of its ended epochs; nobody has overridden that lock
  FlockMode others = FlockMode::kNone, awaited = FlockMode::kNone;  // of other live nodes
};
FlockStanding standing_in(const AdvisoryLocks& list, const AdvisoryLock& self,
                          const HasEnded& has_ended);

// Gives the node the strongest free one of the two modes, and lets it wait for a stronger one.
// Grants what that has freed. The lock of another node's ended epoch stays until it is in the way.
void set_node_flock(AdvisoryLocks& list, const AdvisoryLock& self, LocalFlock needed,
                    const HasEnded& has_ended);

}  // namespace etcfs::fs
