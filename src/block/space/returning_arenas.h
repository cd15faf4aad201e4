// Waits for a dead node's arenas instead of failing just before they become free.
#pragma once

#include "block/space.h"
#include "rt/rt.h"

namespace etcfs::block {

// Repeats `attempt` while it fails for lack of space and such arenas are expected. The node may die
// during an attempt, and its arenas may return during one.
template <class Attempt>
Result<void> with_returning_arenas(const Space& space, const Attempt& attempt) {
  for (;; rt::sleep_for(100ms)) {
    const bool expected = space.arenas_returning();
    Result<void> done = attempt();
    if (done || done.error() != Reason::kNoSpace || !(expected || space.arenas_returning()))
      return done;
  }
}

}  // namespace etcfs::block
