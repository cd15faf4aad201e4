// Attributes the time of a request to what its fiber waits for. Nothing here locks or allocates.
#pragma once

#include <array>

#include "rt/rt.h"

namespace etcfs::rt {

// In the order of request_wait_seconds_total in base/metrics.def; see docs/monitoring.md.
enum class WaitCause {
  kOther,
  kLock,
  kCommit,
  kEtcd,
  kHeartbeat,
  kDevice,
  kWriteback,
  kSpace,
  kKernel,
  kRejoin,
  kPeer
};
inline constexpr std::size_t kWaitCauses = static_cast<std::size_t>(WaitCause::kPeer) + 1;

// Covers the fiber that creates it, until it is destroyed.
class WaitAccount {
 public:
  using Times = std::array<Nanos, kWaitCauses>;

  WaitAccount();
  ~WaitAccount();
  WaitAccount(const WaitAccount&) = delete;
  WaitAccount& operator=(const WaitAccount&) = delete;

  Time begin() const { return begin_; }
  WaitCause cause() const { return cause_; }
  Time since() const { return switched_; }  // when that cause began
  Times times(Time now) const;              // they add up to now - begin()
  WaitCause switch_to(WaitCause cause);     // returns the previous cause

 private:
  Fiber* const fiber_;
  WaitAccount* const outer_;
  const Time begin_;
  Time switched_;
  WaitCause cause_ = WaitCause::kOther;
  Times times_{};
};

// Charges its lifetime to `cause` if the fiber has an account. The innermost scope counts.
class WaitScope {
 public:
  explicit WaitScope(WaitCause cause);
  ~WaitScope();
  WaitScope(const WaitScope&) = delete;
  WaitScope& operator=(const WaitScope&) = delete;

 private:
  WaitAccount* const account_;
  const WaitCause outer_;
};

}  // namespace etcfs::rt
