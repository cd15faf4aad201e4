#include "sim/checks/progress_check.h"

#include <algorithm>
#include <utility>

namespace etcfs::sim {

void ProgressCheck::fault_ended(Time now) {
  in_fault_ = false;
  recovered_ = now + kRecovery;
}

void ProgressCheck::count_message_faults(std::uint64_t total, Time now) {
  if (std::exchange(message_faults_, total) != total) recovered_ = now + kRecovery;
}

std::optional<std::string> ProgressCheck::returned(const Op& op, Time now) {
  const Nanos took = now - std::max(called_.at(op.number), recovered_);
  called_.erase(op.number);
  // A blocking advisory lock request waits for another process, not for the filesystem.
  if (in_fault_ || op.wait || took <= kLimit) return std::nullopt;
  return "no progress for " + std::to_string(took / std::chrono::milliseconds(1)) +
         " ms without a fault: " + to_string(op);
}

}  // namespace etcfs::sim
