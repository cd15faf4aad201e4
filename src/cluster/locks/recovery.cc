#include "cluster/locks/recovery.h"

#include <utility>
#include <vector>

namespace etcfs::cluster::locks {
namespace {
// etcd may apply a claim of the previous process for this long after a restart.
constexpr Nanos kLateClaimWindow = 10s;
}  // namespace

void Recovery::audit() {
  delete_stray_requests();
  std::vector<Family> requested;
  for (const auto& [family, requests] : d_.requests.all())
    if (d_.requests.requested_by_peer(family)) requested.push_back(family);
  for (Family family : requested) {
    d_.check_revocation(family);
    if (!d_.lifecycle.restarted()) {
      if (d_.store.is_suspect(family)) repair(family);
      continue;
    }
    start_reclaim(family);
    // A request of the previous process may have been granted after the reclaim.
    if (d_.table.find_held(family)) repair(family);
  }
}

void Recovery::delete_stray_requests() {
  const auto intended = [this](Family family) {
    const FamilyLock* lock = d_.table.find(family);
    return lock && lock->requesting();
  };
  std::vector<std::pair<Family, Revision>> strays;
  for (const auto& [family, requests] : d_.requests.all())
    if (const Request* own = d_.requests.own(family); own && !intended(family))
      strays.emplace_back(family, own->modified);
  // Each deletion blocks, and an operation may request one of the other families meanwhile.
  for (const auto& [family, modified] : strays)
    if (!intended(family)) d_.store.delete_request_if_unchanged(family, modified);
}

void Recovery::repair(Family family) {
  if (d_.lifecycle.ended()) return;
  const LockTable::Pin lock(d_.table, family);
  if (!lock->can_begin(RecordState::kRepairing)) return;
  const FamilyLock::Change change(*lock, RecordState::kRepairing);
  d_.writer.repair(*lock);
}

void Recovery::start_reclaim(Family family) {
  if (d_.store.is_suspect(family)) reclaimed_.erase(family);
  if (d_.lifecycle.restoring() || d_.lifecycle.ended() || !d_.table.vacant(family)) return;
  if (reclaimed_.insert(family).second) d_.lifecycle.spawn([this, family] { reclaim(family); });
}

// An inherited record cannot simply be deleted, because the kernel may cache what it covers. It is
// acquired in the ordinary way, and the ordinary revocation then invalidates those caches.
void Recovery::reclaim(Family family) {
  const Result<LockModes> modes = d_.store.read_own_modes(family);
  if (!modes || rt::now() < d_.lifecycle.restored_at() + kLateClaimWindow) reclaimed_.erase(family);
  if (!modes || modes->none()) return;
  (void)d_.acquire({family, *modes, {}});
  FamilyLock* lock = d_.table.find(family);
  if (!lock || d_.lifecycle.ended()) return;
  lock->turn().stop_awaiting();
  lock->notify();
}

}  // namespace etcfs::cluster::locks
