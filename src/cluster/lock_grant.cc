// Transactions that take a lock record, and what they load in the same round trip.
#include <algorithm>
#include <iterator>

#include "base/assert.h"
#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

LockStore::Claim LockService::Impl::claim_for(FamilyLock& e, const Work* w,
                                              const LockModes& target) const {
  std::set<Serial> serials(e.records().grants().begin(), e.records().grants().end());
  if (w)
    for (const auto& [id, lock] : w->mirror.view().records)
      if (id.holder == me && id.is_grant()) serials.insert(id.serial);
  return {e.family(), e.held(), target, std::move(serials)};
}

// The record stands in etcd and memory follows: client first, then whoever waits.
void LockService::Impl::granted(FamilyLock& e, Acquired acquired) {
  const LockModes before = e.held();
  table.acquire(e, acquired);
  if (client) client->on_granted(e.family(), before, acquired.modes, std::move(acquired.data));
  e.satisfy_waiters();
  revoker->check(e.family());
  evictor->enforce_budget();
}

}  // namespace etcfs::cluster
