// LockActivity: decides in which families lock lists are worth a master. A family counts as a
// whole, because a directory of session files is busy although each of its files is rarely locked.
#pragma once

#include <algorithm>
#include <cstddef>
#include <map>

#include "base/ids.h"
#include "base/units.h"

namespace etcfs::fs {

class LockActivity {
 public:
  // This node has changed a list that other nodes can use.
  void note_change(Family family, Time now) {
    Entry& entry = entry_of(family, now);
    if (now >= entry.window_end) {
      entry.window_end = now + kWindow;
      entry.changes = 0;
    }
    if (++entry.changes >= kBusyChanges) entry.busy_until = now + 2 * kWindow;
  }
  bool busy(Family family, Time now) const {
    const auto found = entries_.find(family);
    return found != entries_.end() && now < found->second.busy_until;
  }

  // A node needs a list of the family in etcd. The pause doubles while that keeps happening.
  void pause(Family family, Time now) {
    Entry& entry = entry_of(family, now);
    if (now < entry.paused_until) return;
    const bool again = now < entry.paused_until + kMaxPause;
    entry.pause = std::clamp(again ? 2 * entry.pause : kMinPause, kMinPause, kMaxPause);
    entry.paused_until = now + entry.pause;
  }
  bool paused(Family family, Time now) const {
    const auto found = entries_.find(family);
    return found != entries_.end() && now < found->second.paused_until;
  }

 private:
  static constexpr Nanos kWindow = 1s, kMinPause = 2s, kMaxPause = 32s;
  static constexpr unsigned kBusyChanges = 8;
  static constexpr std::size_t kMaxFamilies = 1024;

  struct Entry {
    Time window_end = Time::min(), busy_until = Time::min(), paused_until = Time::min();
    unsigned changes = 0;
    Nanos pause{};
  };

  Entry& entry_of(Family family, Time now) {
    if (entries_.size() >= kMaxFamilies && !entries_.contains(family)) {
      std::erase_if(entries_, [now](const auto& item) {
        return now >= std::max(item.second.busy_until, item.second.paused_until);
      });
      if (entries_.size() >= kMaxFamilies / 2) entries_.clear();
    }
    return entries_[family];
  }

  std::map<Family, Entry> entries_;
};

}  // namespace etcfs::fs
