// RateLimit keeps background work at a rate. The caller charges what it has done, and waits until
// ready_at() before it does more.
#pragma once

#include <algorithm>
#include <cstdint>

#include "rt/rt.h"

namespace etcfs::rt {

class RateLimit {
 public:
  // After a pause or a slow step, the work may catch up by at most `burst`.
  explicit RateLimit(Nanos burst = {}) : burst_(burst) {}

  // `rate` is per second, and 0 is unlimited.
  void charge(std::uint64_t amount, std::uint64_t rate) {
    if (rate == 0) return;
    const double nanos = static_cast<double>(amount) * 1e9 / static_cast<double>(rate);
    ready_at_ = std::max(ready_at_, now() - burst_) + Nanos(static_cast<std::int64_t>(nanos));
  }
  Time ready_at() const { return ready_at_; }
  // Both in one step. Blocks.
  void charge_and_wait(std::uint64_t amount, std::uint64_t rate) {
    charge(amount, rate);
    if (ready_at_ > now()) sleep_until(ready_at_);
  }

 private:
  Nanos burst_;
  Time ready_at_{};
};

}  // namespace etcfs::rt
