// LeaseMonitor: suspends the filesystem before the node's lease expires (I7).
//
// After expiry, other nodes may hold this node's locks. Attributes and entries in the kernel time
// out by then, but pages and listings must be invalidated. Suspension therefore begins a quarter of
// the TTL earlier. Operations wait from then on, so that the kernel caches nothing new. Only the
// writeback of mapped pages is still accepted. An acknowledged heartbeat ends the suspension.
#pragma once

#include <functional>

#include "cluster/membership.h"
#include "fs/lifecycle/lifecycle.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

// True if no other node has a lease.
inline bool is_alone(const cluster::Membership& membership) {
  return membership.members().size() <= 1;
}

class LeaseMonitor {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    const cluster::Membership& membership;
    Lifecycle& lifecycle;
    Nanos soft_timeout;
  };
  explicit LeaseMonitor(const Deps& deps) : d_(deps) {}

  // Nobody can have fenced this node, and it is not suspended. An operation that has blocked checks
  // this again before it replies.
  bool valid() const { return !suspended_ && rt::now() < d_.membership.deadline(); }
  bool serving() const { return valid() && !d_.stream.fenced(); }
  bool healthy() const { return d_.membership.healthy(); }
  bool suspended() const { return suspended_; }
  // It is suspended, and still invalidating the kernel's caches.
  bool is_suspending() const { return suspended_ && invalidations_ > 0; }
  // Blocks until valid(). kFenced, kShutdown, kInterrupted, or kTimeout on a soft mount.
  Result<void> wait() const;
  // The error to return for failed I/O, whose real cause may be fencing. Blocks like wait().
  Reason failure(Reason reason) const;

  // The background fiber. While suspended, it runs `invalidate` in fibers of their own.
  void run(const std::function<void()>& invalidate);
  void wake() { wakeup_.notify_all(); }  // after fencing or Lifecycle::stop()
  // The kernel has received pages since `invalidate` was started.
  void invalidate_again() { invalidation_due_ = true; }
  bool kernel_must_be_empty() const;
  void suspend_after_fence();

 private:
  Time suspension_start() const;

  const Deps d_;
  bool suspended_ = false;
  bool invalidation_due_ = false;
  unsigned invalidations_ = 0;
  rt::Condition wakeup_;
};

}  // namespace etcfs::fs
