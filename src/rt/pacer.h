// Pacer divides a long computation into slices, between which the event loop serves requests.
// It counts work instead of time, so the simulator yields at the same places as the daemon.
#pragma once

#include "rt/rt.h"

namespace etcfs::rt {

class Pacer {
 public:
  // A unit is the work for one extent or small record, which takes up to a microsecond.
  static constexpr std::size_t kSliceUnits = 2048;

  // Returns true at the end of a slice. In a fiber it has then blocked.
  bool step(std::size_t units = 1) {
    units_ += units;
    if (units_ < kSliceUnits) return false;
    units_ = 0;
    if (Runtime::in_fiber()) yield_to_all();
    return true;
  }
  // The same for a record of this size that the caller decodes.
  bool step_record(std::size_t bytes) { return step(1 + bytes / kUnitBytes); }

 private:
  static constexpr std::size_t kUnitBytes = 32;

  std::size_t units_ = 0;
};

}  // namespace etcfs::rt
