#include "fs/advisory/host/node_flock.h"

#include <algorithm>

namespace etcfs::fs {
namespace {

void raise_to(FlockMode& mode, const AdvisoryLock& entry) {
  mode = std::max(mode, entry.exclusive ? FlockMode::kExclusive : FlockMode::kShared);
}

AdvisoryLock in_mode(AdvisoryLock entry, FlockMode mode) {
  entry.exclusive = mode == FlockMode::kExclusive;
  return entry;
}

}  // namespace

FlockStanding standing_in(const AdvisoryLocks& list, const AdvisoryLock& self,
                          const HasEnded& has_ended) {
  FlockStanding standing;
  for (const AdvisoryLock& held : list.held) {
    if (held.node == self.node)
      raise_to(same_owner(held, self) ? standing.own : standing.earlier, held);
    else if (!has_ended(held))
      raise_to(standing.others, held);
  }
  for (const AdvisoryLock& waiting : list.waiting)
    if (waiting.node != self.node && !has_ended(waiting)) raise_to(standing.awaited, waiting);
  return standing;
}

void set_node_flock(AdvisoryLocks& list, const AdvisoryLock& self, LocalFlock needed,
                    const HasEnded& has_ended) {
  const AdvisoryLocks before = list;
  std::erase_if(list.held, has_ended);
  std::erase_if(list.waiting, has_ended);
  drop(list, self);
  const FlockMode strongest = std::max(needed.held, needed.wanted);
  FlockMode taken = FlockMode::kNone;
  for (const FlockMode mode : {strongest, needed.held}) {
    if (mode == FlockMode::kNone || find_conflict(list, in_mode(self, mode))) continue;
    take(list, in_mode(self, mode));
    taken = mode;
    break;
  }
  AdvisoryLock wait = in_mode(self, strongest);
  wait.serial = 1;  // a node has one wait
  const auto queued = std::ranges::find_if(
      list.waiting, [&](const AdvisoryLock& other) { return same_wait(other, wait); });
  if (taken == strongest)
    stop_waiting(list, wait);
  else if (queued == list.waiting.end())
    list.waiting.push_back(wait);
  else
    *queued = wait;
  grant(list);
  keep_uncontested(list, before, [&](const AdvisoryLock& entry) {
    return entry.node != self.node && has_ended(entry);
  });
}

}  // namespace etcfs::fs
