// LocalLocks: the advisory locks that this node has granted to its own processes. A file's lock
// list cannot tell that after a fence, because other nodes remove the entries of an ended epoch.
// The locks are journaled for a restarted process. No member blocks.
#pragma once

#include <map>
#include <optional>
#include <span>
#include <tuple>
#include <vector>

#include "fs/advisory/lock_list.h"
#include "fs/durability/processes.h"
#include "fs/legacy.h"

namespace etcfs::fs {

// What one owner has unlocked on one file, of one kind and mode. Changes made under those locks may
// not have committed yet.
struct ReleasedLocks {
  Ino ino;
  Time at{};
  LockRequest lock;  // covers all their ranges
  LockOrigin origin;
  bool file_deleted = false;  // by this node
};

class LocalLocks {
 public:
  explicit LocalLocks(MemoryFile* memory) : memory_(memory) {}  // may be null

  // An owner keeps its first origin for as long as it has a lock on the file, or until another
  // process uses its id through another handle. The origin has the handle of the latest lock.
  void add(Ino ino, const AdvisoryLock& lock, const LockOrigin& origin = {});
  void remove(Ino ino, const AdvisoryLock& range);
  // A flock that changes its mode is released first, even if the new mode is refused.
  void begin_conversion(Ino ino, const AdvisoryLock& lock);
  void note_deleted(Ino ino);

  std::vector<LegacyLock> held() const;                    // by file
  const LockOrigins& origins() const { return origins_; }  // of the held locks
  std::span<const AdvisoryLock> held(Ino ino) const {
    const auto found = files_.find(ino);
    return found == files_.end() ? std::span<const AdvisoryLock>() : found->second.list.held;
  }
  // Whether a lock is held, or was released so recently that a fence may ask for its proof.
  bool in_use() const;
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

  // The kernel reuses the ids of owners, so the processes are a part of it.
  using ReleasedKey = std::tuple<Ino, std::uint64_t, bool, bool, ProcessId, ProcessId>;

  void journal(Ino ino, File& file);
  void note_released(Ino ino, const AdvisoryLock& lock);

  MemoryFile* const memory_;
  std::map<Ino, File> files_;
  std::int64_t count_ = 0;
  LockOrigins origins_;
  std::map<ReleasedKey, ReleasedLocks> released_;
  std::optional<Time> last_release_, forgotten_until_;
};

LockRequest request_of(const AdvisoryLock& lock);

}  // namespace etcfs::fs
