// ContentionHints: remembers how this node recently used directories that other nodes use too. A
// lock request then includes what the node will probably need next, which saves a second handoff.
#pragma once

#include <algorithm>
#include <cstdint>
#include <unordered_map>

#include "fs/cache/family.h"

namespace etcfs::fs {

class ContentionHints {
 public:
  // For this long after a change, the node is expected to make another one.
  static constexpr Nanos kWriterWindow = 2s;

  void note_changed(Family directory) {
    Usage& usage = usage_[directory];
    usage.changed = rt::now();
    usage.unchanged_turns = 0;
  }
  void note_lookup(Ino file) {
    Usage* usage = find(file.family());
    if (usage && file.index() >= usage->first_foreign) usage->reads_foreign = true;
  }
  void note_granted(Family directory) {
    if (Usage* usage = find(directory)) {
      usage->reads_foreign = false;
      usage->unchanged_turns++;
    }
  }
  void note_released(Family directory, std::uint32_t next_index) {
    if (Usage* usage = find(directory)) usage->first_foreign = next_index;
  }
  void expire() {
    std::erase_if(usage_,
                  [t = rt::now()](const auto& u) { return u.second.changed + kLifetime < t; });
  }

  // The locks to request when an operation needs the directory lock in this mode.
  LockModes widen(Family directory, LockMode mode) {
    LockModes modes{mode, {}};
    const Usage* usage = find(directory);
    if (!usage || usage->changed + kWriterWindow <= rt::now()) return modes;
    if (usage->unchanged_turns < kMaxUnchangedTurns) modes.names = LockMode::kExclusive;
    if (usage->reads_foreign && mode == LockMode::kShared) {
      const std::uint32_t last = std::min(usage->first_foreign + kForeignFiles - 1, kMaxIndex);
      modes.files = FileModes::range(usage->first_foreign, last, LockMode::kShared);
    }
    return modes;
  }

 private:
  static constexpr Nanos kLifetime = 5s;
  static constexpr unsigned kMaxUnchangedTurns = 2;
  static constexpr std::uint32_t kForeignFiles = 16;

  struct Usage {
    Time changed{};
    unsigned unchanged_turns = 0;             // grants since the last change
    std::uint32_t first_foreign = kMaxIndex;  // other nodes allocated the indices from here on
    bool reads_foreign = false;               // one of them was looked up since the last grant
  };
  Usage* find(Family directory) {
    const auto it = usage_.find(directory);
    return it == usage_.end() ? nullptr : &it->second;
  }

  std::unordered_map<Family, Usage> usage_;
};

}  // namespace etcfs::fs
