// Transactions that take a lock record, and what they load in the same round trip.
#include <algorithm>
#include <iterator>

#include "base/assert.h"
#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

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
