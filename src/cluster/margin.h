// By how much a node's deadline lies before the earliest moment in which it can be fenced. Whoever
// waits for its late writes counts it in (docs/architecture/fencing.md, the grace).
#pragma once

#include "base/units.h"

namespace etcfs::cluster {

constexpr Nanos deadline_margin(Nanos ttl) { return ttl / 10; }
// A node suspends itself so long before its deadline, to empty the kernel's caches.
constexpr Nanos suspension_margin(Nanos ttl) { return ttl / 4; }

}  // namespace etcfs::cluster
