// DiscardPlan decides which uncommitted changes a rejoin must not repeat. It looks ahead, because
// data waits in the buffer: a write can be older than the removal that precedes it in the stream.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <span>

#include "fs/durability/dependents.h"
#include "fs/file/buffer/uncommitted_writes.h"
#include "fs/rejoin/lock_coverage.h"
#include "fs/rejoin/lock_reclaimer.h"
#include "fs/rejoin/step_replayer.h"

namespace etcfs::fs {

// What the changes that were left out have done to their inodes.
struct Omissions {
  explicit Omissions(const std::set<Ino>& created_inodes) : created(created_inodes) {}

  void discard(const TreeChange& change);
  void discard(const UncommittedWrite& write) { lose(write.file.ino, true); }
  void skip(const TreeChange& change);
  void lose(Ino ino, bool is_incomplete);

  const std::set<Ino>& created;  // by uncommitted steps
  std::set<Ino> lost;
  std::set<Ino> incomplete;  // the part of `lost` whose content or attributes are affected
  std::set<Ino> misplaced;   // the part of `lost` that should have another name
  std::set<Ino> records;     // later records of these contain a discarded attribute
  std::set<Ino> skipped;     // later records of these contain a forwarded change
};

class DiscardPlan {
 public:
  struct Deps {
    Processes* processes;  // may be null
    bool by_service;       // false: every change of a name depends on all earlier changes
    const OpenFileTable& opens;
    LockReclaimer& locks;
  };
  using Changes = std::span<const TreeChange>;
  using Writes = std::span<const UncommittedWrite* const>;

  explicit DiscardPlan(const Deps& deps);

  void add_conflict(Ino ino) { conflicts_.insert(ino); }  // another node has changed it
  // The following members block.
  void add_lost_locks(const std::vector<LockOrigin>& on_directories);
  // For a change that is discarded.
  void add_loss(const TreeChange& change);
  void add_loss(const Authors& authors, Time since, StepNo step = {});
  void add_loss(const UncommittedWrite& write);
  // Call this before each decision, with the changes that have yet to be repeated.
  void update(Changes changes, Writes writes, const Omissions& so_far);

  bool discards(const TreeChange& change, const Omissions& so_far);
  bool discards(const UncommittedWrite& write, const Omissions& so_far);
  // A writeback's step has the times of its data, which bring their own if they are repeated.
  bool is_writeback_of_lost_data(const TreeChange& change) const;
  // Nobody can miss the data, because the file has no name and is closed.
  bool is_unused(const UncommittedWrite& write, const Omissions& so_far) const;

 private:
  using Moment = std::pair<Time, StepNo>;
  static constexpr Moment kNever{Time::max(), StepNo{}};

  void look_ahead(Changes changes, Writes writes, Omissions omissions);
  bool conflicts(const TreeChange& change) const;
  bool is_covered(const Authors& authors);
  bool follows_loss(const Authors& authors, Moment moment) const;
  bool has_services(const Authors& authors) const;
  void await_identities(const Authors& authors);

  const Deps d_;
  LockCoverage coverage_;
  std::optional<Dependents> dependents_;
  std::map<ProcessRef, Time> losers_, dependent_since_;
  std::set<Ino> conflicts_, lost_data_;
  Moment first_loss_ = kNever;
  Moment first_loss_of_anyone_ = kNever;  // its service is unknown
  bool outdated_ = true;
};

inline bool is_forwarded(const UncommittedWrite& write) {
  return write.kind == UncommittedWrite::Kind::kForwarded;
}

}  // namespace etcfs::fs
