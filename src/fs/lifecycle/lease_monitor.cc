#include "fs/lifecycle/lease_monitor.h"

#include <utility>

#include "base/log.h"
#include "cluster/margin.h"
#include "rt/cancel.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kLeasePoll = 5ms;

}  // namespace

Result<void> LeaseMonitor::wait() const {
  rt::assert_in_fiber();
  const Time begin = rt::now();
  while (!valid()) {
    if (d_.stream.fenced()) return Reason::kFenced;
    if (d_.lifecycle.closed()) return Reason::kShutdown;
    if (rt::cancelled()) return Reason::kInterrupted;
    if (d_.soft_timeout > Nanos{0} && rt::now() - begin >= d_.soft_timeout) return Reason::kTimeout;
    const rt::WaitScope wait_scope(rt::WaitCause::kHeartbeat);
    rt::sleep_for(kLeasePoll);
  }
  return {};
}

Reason LeaseMonitor::failure(Reason reason) const {
  const Result<void> renewed = wait();
  return renewed ? reason : renewed.error();
}

void LeaseMonitor::run(const std::function<void()>& invalidate) {
  while (!d_.lifecycle.stopping() && !d_.stream.fenced()) {
    if (const Time begin = suspension_start(); rt::now() < begin) {
      wakeup_.wait_until(begin);
      continue;
    }
    ETCFS_LOG_WARN(
        "no heartbeat was acknowledged in time: this node is suspended; check etcd, the network "
        "and the device");
    suspended_ = invalidation_due_ = true;
    while (!d_.lifecycle.stopping() && !d_.stream.fenced() && rt::now() >= suspension_start()) {
      // The invalidation may wait for a request that waits for the end of the suspension.
      if (std::exchange(invalidation_due_, false))
        d_.lifecycle.spawn([this, invalidate] {
          ++invalidations_;
          invalidate();
          --invalidations_;
        });
      rt::sleep_for(kLeasePoll);
    }
    if (d_.stream.fenced()) return;  // the suspension never ends
    suspended_ = false;
    if (!d_.lifecycle.stopping())
      ETCFS_LOG_INFO("heartbeats are acknowledged again: this node resumes");
  }
}

bool LeaseMonitor::kernel_must_be_empty() const {
  return suspended_ && !d_.lifecycle.stopping() &&
         (rt::now() >= suspension_start() || d_.stream.fenced());
}

void LeaseMonitor::suspend_after_fence() {
  ETCFS_ASSERT(d_.stream.fenced());
  suspended_ = true;
}

Time LeaseMonitor::suspension_start() const {
  return d_.membership.deadline() - cluster::suspension_margin(d_.membership.ttl());
}

}  // namespace etcfs::fs
