// ProgressCheck: bounds the simulated time that an operation takes outside injected faults.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "sim/op.h"

namespace etcfs::sim {

class ProgressCheck {
 public:
  // Covers several lock handoffs that each wait a second for the kernel's dentries to expire.
  static constexpr Nanos kLimit = std::chrono::seconds(10);
  // After a fault the cluster may need a TTL and the grace period for in-place writes to recover.
  static constexpr Nanos kRecovery = std::chrono::seconds(12);

  void fault_began() { in_fault_ = true; }
  void fault_ended(Time now);
  // `total` counts the etcd messages lost or delayed so far. An increase is a fault at `now`.
  void count_message_faults(std::uint64_t total, Time now);

  void called(const Op& op, Time now) { called_[op.number] = now; }
  // Describes the violation if the operation took too long.
  std::optional<std::string> returned(const Op& op, Time now);

 private:
  std::map<std::uint64_t, Time> called_;  // by operation number
  bool in_fault_ = false;
  Time recovered_{};
  std::uint64_t message_faults_ = 0;
};

}  // namespace etcfs::sim
