// Records that a predecessor of this process has left under the epoch that goes on. They are ours,
// and the kernel has copies of what they cover; memory does not know them. So each is first taken
// over as it stands, in the ordinary way, and only then used, widened or given up: when an
// operation here needs the family, or when somebody else asks for it.
#include <algorithm>

#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

namespace {
// A taking that the predecessor had sent may be applied after it has gone.
constexpr Nanos kLateRequests = 10s;
}  // namespace

void LockService::restored() { impl_->lifecycle.finish_restoring(); }

void LockService::Impl::start_taking_over(Family family) {
  if (lifecycle.restoring() || lifecycle.ended() || looked_over.contains(family)) return;
  if (FamilyLock* e = table.find(family);
      e && (e->pinned() || !e->held().none() || e->has_uncommitted_steps()))
    return;
  looked_over.insert(family);
  lifecycle.spawn([this, family] { take_over(family); });
}

void LockService::Impl::take_over(Family family) {
  const auto found = store.read_own_modes(family);
  const LockModes modes = found ? *found : LockModes{};
  if (!found || rt::now() < lifecycle.restored_at() + kLateRequests) looked_over.erase(family);
  if (modes.none()) return;
  (void)acquirer.acquire({family, modes, {}});
  FamilyLock* e = table.find(family);
  if (!e || lifecycle.ended()) return;
  e->turn().stop_awaiting();  // nobody here waits to use it
  e->notify();
}

}  // namespace etcfs::cluster
