// Transactions that take a lock record, and what they load in the same round trip.
#include <algorithm>
#include <iterator>

#include "base/assert.h"
#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

LockStore::Claim LockService::Impl::claim_for(const Entry& e, const Work* w,
                                              const LockModes& target) const {
  std::set<Serial> serials(e.grants.begin(), e.grants.end());
  if (w)
    for (const auto& [id, lock] : w->mirror.view().records)
      if (id.holder == me && id.is_grant()) serials.insert(id.serial);
  return {e.family, e.held, target, std::move(serials)};
}

void LockService::Impl::record_taken(Entry& e, const LockModes& target) {
  e.recorded = target;
  e.grants.clear();
}

// The record stands in etcd and memory follows: client first, then whoever waits.
void LockService::Impl::granted(Entry& e, const LockModes& target, GrantData contents, Nanos cost,
                                bool expected) {
  const LockModes before = e.held;
  e.turn.begin(expected ? Turn::Phase::kAwaited : Turn::Phase::kUnused, cost, rt::now());
  set_held(e, target);
  e.usable = target;
  if (client) client->on_granted(e.family, before, target, std::move(contents));
  settle_waiters(e);
  check_asked(e.family);
  enforce_budget();
}

}  // namespace etcfs::cluster
