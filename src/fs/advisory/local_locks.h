// LocalLocks: the advisory locks that this node has granted to its own processes. A file's lock
// list cannot tell that after a fence, because other nodes remove the entries of an ended epoch.
// The locks are journaled for a restarted process. No member blocks.
#pragma once

#include <map>
#include <optional>
#include <unordered_map>
#include <vector>

#include "fs/advisory/lock_list.h"
#include "fs/legacy.h"

namespace etcfs::fs {

// What was unlocked on one file. Changes made under those locks may not have committed yet.
struct ReleasedLocks {
  Ino ino;
  Time at{};
  std::optional<LockRequest> flock, posix;  // each covers all released locks of its kind
  bool file_deleted = false;                // by this node
};

class LocalLocks {
 public:
  explicit LocalLocks(MemoryFile* memory) : memory_(memory) {}  // may be null

  void add(Ino ino, const AdvisoryLock& lock);
  void remove(Ino ino, const AdvisoryLock& range);
  // A flock that changes its mode is released first, even if the new mode is refused.
  void begin_conversion(Ino ino, const AdvisoryLock& lock);
  void note_deleted(Ino ino);

  std::vector<LegacyLock> held() const;  // by file
  std::int64_t count() const { return count_; }
  std::int64_t count(Family family) const;
  // By how much add() or remove() would change the count.
  std::int64_t growth(Ino ino, const AdvisoryLock& lock, bool removes) const;
  // The locks that were released at `since` or later. Empty if some of them are forgotten.
  std::optional<std::vector<ReleasedLocks>> released(Time since) const;

 private:
  struct File {
    AdvisoryLocks list;
    std::vector<Kept> kept;  // one for each lock
  };

  void journal(Ino ino, File& file);
  void note_released(Ino ino, const AdvisoryLock& lock);

  MemoryFile* const memory_;
  std::map<Ino, File> files_;
  std::int64_t count_ = 0;
  std::unordered_map<Ino, ReleasedLocks> released_;
  std::optional<Time> forgotten_until_;
};

LockRequest request_of(const AdvisoryLock& lock);

}  // namespace etcfs::fs
