// The mirror of want/ (all of it: few nodes wait at any time), which tells a holder that it is
// asked, and the repair of what stands under our name without being meant: a want or a record that
// a try of unknown outcome has left, possibly applied long after we had given it up. Such a record
// hurts nobody until somebody wants the family, and then its want is in the mirror: that is when we
// look.
#include <algorithm>

#include "base/log.h"
#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

using log::field;

namespace {
constexpr Nanos kAuditInterval = 200ms;
}  // namespace

RequestMirror::Listener LockService::Impl::listener() {
  RequestMirror::Listener out;
  out.own_request_deleted = [this](Family family, Revision at) {
    acquirer.on_own_request_deleted(family, at);
  };
  out.changed = [this](const RequestChange& change) {
    acquirer.on_request_changed(change);
    revoker->check(change.family);
  };
  out.reloaded = [this](Revision at) { acquirer.on_requests_reloaded(at); };
  out.watch_restored = [this] {
    for (const auto& [family, of_family] : requests.all()) revoker->check(family);
  };
  return out;
}

void LockService::Impl::audit_loop() {
  while (!lifecycle.changed().wait_until(rt::now() + kAuditInterval,
                                         [&] { return lifecycle.ended(); })) {
    history.expire(rt::now());
    audit_own_wants();
    std::vector<Family> asked;
    for (const auto& [family, of_family] : requests.all())
      if (requests.requested_by_peer(family)) asked.push_back(family);
    for (Family family : asked) {
      revoker->check(family);
      if (options.generation != 0) {
        if (store.is_suspect(family)) looked_over.erase(family);
        start_taking_over(family);
      }
      // Wants of a predecessor may have been granted since its records were taken over.
      FamilyLock* e = table.find(family);
      const bool strange =
          options.generation != 0 ? e && !e->held().none() : store.is_suspect(family);
      if (lifecycle.ended() || !strange) continue;
      const LockTable::Pin pin(table, family);
      if (!pin->can_begin(RecordState::kRepairing)) continue;
      const FamilyLock::Change change(*pin, RecordState::kRepairing);
      writer.repair(*pin);
    }
  }
}

// Deletes wants under our name that no driver means.
void LockService::Impl::audit_own_wants() {
  std::vector<std::pair<Family, Revision>> stray;
  for (const auto& [family, of_family] : requests.all()) {
    const auto own = of_family.find(me);
    if (own == of_family.end()) continue;
    FamilyLock* e = table.find(family);
    if (!e || !e->requesting()) stray.emplace_back(family, own->second.modified);
  }
  for (const auto& [family, mod] : stray) {
    FamilyLock* e = table.find(family);
    if (e && e->requesting()) continue;
    store.delete_request_if_unchanged(family, mod);
  }
}

}  // namespace etcfs::cluster
