// UnmapHints: the volumes in which this process has taken blocks from files, so that a removed
// snapshot may have some to give up. A lost hint only delays that (docs/architecture/adoption.md).
#pragma once

#include <cstdint>
#include <set>
#include <utility>

#include "base/ids.h"

namespace etcfs::fs {

class UnmapHints {
 public:
  void note_freed(VolumeId volume) { freed_.insert(volume); }  // blocks that a file has owned
  void note_returned(VolumeId volume) {                        // or borrowed
    returned_.insert(volume);
    ++returns_;
  }
  std::set<VolumeId> take_freed() { return std::exchange(freed_, {}); }
  std::set<VolumeId> take_returned() { return std::exchange(returned_, {}); }
  std::uint64_t returns() const { return returns_; }

 private:
  std::set<VolumeId> freed_, returned_;
  std::uint64_t returns_ = 0;
};

}  // namespace etcfs::fs
