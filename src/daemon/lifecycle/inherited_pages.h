// InheritedPages: the pages that the kernel has cached from the previous serving process. Once that
// process's lease has run out, other nodes may overwrite the files. So the pages are invalidated
// if no session has taken them over by then.
#pragma once

#include <algorithm>

#include "base/log.h"
#include "cluster/margin.h"
#include "daemon/lifecycle/cluster_member.h"

namespace etcfs::daemon {

class InheritedPages {
 public:
  InheritedPages(Nanos ttl, const Handover& handover, const ClusterMember& member,
                 Frontend& frontend)
      : margin_(cluster::suspension_margin(ttl)),
        handover_(handover),
        member_(member),
        frontend_(frontend) {}

  // The body of a fiber.
  void invalidate_when_due() {
    while (cached_ && rt::now() < valid_until()) rt::sleep_until(valid_until());
    if (!cached_) return;
    ETCFS_LOG_WARN(
        "the lease was not renewed in time after a restart: invalidating the kernel's caches");
    frontend_.invalidate_inherited_pages();
    cached_ = false;
    invalidated_.notify_all();
  }

  void hand_over() { cached_ = false; }  // to the session

  // Before an exit. Blocks until the pages are gone, if they are due by `next_process`.
  void await_if_due_by(Time next_process) {
    if (!handover_.predecessor() || next_process < valid_until()) return;
    invalidated_.wait_until(std::max(valid_until(), rt::now()) + margin_,
                            [this] { return !cached_; });
  }

  // As in fs::LeaseMonitor. Only the lease of the same epoch covers the pages.
  Time valid_until() const {
    const bool same_epoch = member_.node() && member_.node()->generation() > 0;
    const Time renewed = same_epoch ? member_.proven_until() : Time{};
    return std::max(handover_.predecessor()->proven_until, renewed) - margin_;
  }

 private:
  const Nanos margin_;
  const Handover& handover_;
  const ClusterMember& member_;
  Frontend& frontend_;
  bool cached_ = true;
  rt::Condition invalidated_;
};

}  // namespace etcfs::daemon
