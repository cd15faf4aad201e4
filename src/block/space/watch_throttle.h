// WatchThrottle: decides when to pause a watch on freed/ or arena/. Every node receives every key,
// which costs a message per commit and node while files are overwritten from several nodes. After a
// pause, etcd delivers the same events in one batch.
#pragma once

#include "base/units.h"

namespace etcfs::block {

class WatchThrottle {
 public:
  static constexpr Nanos kPause = 100ms;

  void note_batch(Time now) {
    if (now >= window_ + kWindow) {
      window_ = now;
      batches_ = 0;
    }
    ++batches_;
  }
  // Some node is short of space, and waits for such events.
  void note_shortage(Time now) { quiet_from_ = now + kShortageMemory; }
  bool is_busy(Time now) const {
    return batches_ >= kBusyBatches && now < window_ + kWindow && now >= quiet_from_;
  }

 private:
  static constexpr Nanos kWindow = kPause, kShortageMemory = 10s;
  static constexpr unsigned kBusyBatches = 8;

  Time window_{}, quiet_from_{};
  unsigned batches_ = 0;
};

}  // namespace etcfs::block
