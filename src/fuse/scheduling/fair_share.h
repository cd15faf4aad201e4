// FairShare: lets the files with direct I/O take turns. The kernel has one queue for a mount, in
// which a request would wait behind all those of a guest that floods its image. While several files
// are busy, the session therefore empties that queue, and the requests wait here.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <utility>

#include "rt/rt.h"

namespace etcfs::fuse {

class FairShare {
 public:
  explicit FairShare(rt::Group& fibers) : fibers_(fibers) {}

  // For each request. Returns whether several files have had requests lately.
  bool note(std::uint64_t file) {
    since_other_ = std::exchange(last_file_, file) == file ? since_other_ + 1 : 0;
    return since_other_ < kRememberedRequests;
  }
  bool has_waiters() const { return !queues_.empty(); }
  void wait_for_turn(std::uint64_t file);  // blocks

 private:
  static constexpr std::uint64_t kRememberedRequests = 4096;

  void deal();

  rt::Group& fibers_;
  std::map<std::uint64_t, std::deque<rt::Condition*>> queues_;
  std::uint64_t last_file_ = 0, since_other_ = 0;
  bool dealing_ = false;
};

}  // namespace etcfs::fuse
