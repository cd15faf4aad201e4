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
  while (lifecycle.sleep_for(kAuditInterval)) {
    history.expire(rt::now());
    recovery.audit();
  }
}

}  // namespace etcfs::cluster
