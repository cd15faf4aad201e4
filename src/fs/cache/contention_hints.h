// ContentionHints: remembers how this node recently used directories that other nodes use too. A
// lock request then includes what the node will probably need next, which saves a second handoff.
#pragma once

#include <cstdint>
#include <unordered_map>

#include "cluster/lock_client.h"
#include "fs/cache/family.h"

namespace etcfs::fs {

class ContentionHints {
 public:
  // For this long after a change, the node is expected to make another one.
  static constexpr Nanos kWriterWindow = 2s;

  void note_changed(Family directory);
  void note_lookup(Ino file);
  void note_used(const InodeState& file) {
    if (Usage* usage = file.loaded() ? find(file.ino.family()) : nullptr) usage->shared = rt::now();
  }
  // An operation that arrived at `begin` has used the family.
  void note_served(Family family, Time begin);
  void note_granted(Family directory);
  void note_released(Family directory, std::uint32_t next_index);
  // A request has found its file deleted. The kernel then looks the path up once more, and that
  // LOOKUP must take the lock, which keeps its file alive.
  void note_stale() { queries_resume_ = rt::now() + 1s; }
  bool may_query() const { return rt::now() >= queries_resume_; }
  void expire();

  // True if the node's processes change the directory often and without pauses.
  bool is_steady(Family directory) const;
  // True if they also use files that other nodes have had. Taking those one by one would cost a
  // handoff each, so the idle files move together with the directory.
  bool moves_whole(Family directory) const;

  // The locks to request when an operation needs the directory lock in this mode.
  LockModes widen(Family directory, LockMode mode) const;
  // An operation is about to wait for `need`, and the node has `usable`. Adjusts the need.
  void complete(cluster::LockNeed& need, const LockModes& usable);

 private:
  struct Usage {
    Time changed{}, served{}, shared{};
    unsigned unchanged_turns = 0;             // grants since the last change
    std::uint32_t first_foreign = kMaxIndex;  // other nodes allocated the indices from here on
    bool reads_foreign = false;               // one of them was looked up since the last grant
    unsigned operations = 0;                  // since the last change
    bool paused = false;                      // since the last change
    unsigned steadiness = 0;
    unsigned doubt = 0;  // frequent changes that are still needed to outweigh a pause
  };
  Usage* find(Family directory) {
    const auto it = usage_.find(directory);
    return it == usage_.end() ? nullptr : &it->second;
  }
  static void lower_steadiness(Usage& usage);
  const Usage* find_writer(Family directory) const;

  std::unordered_map<Family, Usage> usage_;
  Time queries_resume_{};
};

}  // namespace etcfs::fs
