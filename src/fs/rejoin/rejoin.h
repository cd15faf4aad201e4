// Rejoin carries a mount from a fenced epoch into the next one: it takes the advisory locks back,
// repeats the uncommitted changes, and makes sure that nothing builds on those it cannot repeat
// (docs/architecture/rejoin.md). No request is served meanwhile.
#pragma once

#include <set>
#include <vector>

#include "fs/durability/losses.h"
#include "fs/rejoin/ended_epoch.h"
#include "fs/rejoin/holder_stopper.h"
#include "fs/rejoin/lock_reclaimer.h"
#include "fs/rejoin/step_replayer.h"
#include "fs/request/reply_cache.h"

namespace etcfs::fs {

class Rejoin {
 public:
  struct Deps {
    InodeVersions::Deps versions;
    LockReclaimer::Deps locks;
    StepReplayer::Deps steps;
    meta::CommitStream& stream;
    FileIo& io;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    HolderStopper& stopper;
    Processes* processes;  // may be null
    bool stop_lock_holders;
  };
  Rejoin(const Deps& deps, const EndedEpoch& ended);

  // Blocks. After an error the node must join again, and may then use the same EndedEpoch.
  Result<RejoinLosses> run();

 private:
  Result<void> erase_reclaiming();
  Result<void> replay();
  void update_coverage();
  void find_writes_lost_with_steps();
  bool follows_loss(Time at) const { return !lost_.empty() || at >= first_lost_write_; }
  bool is_covered(const TreeChange& change);
  Result<void> replay_change(const TreeChange& change);
  Result<void> replay_writes(StepNo before);  // 0: all
  Result<void> replay_write(const UncommittedWrite& write);
  bool only_renames(const TreeChange& change, Ino ino) const;  // or links an existing file
  void discard_all();
  void discard(const UncommittedWrite& write);
  void discard(const TreeChange& change);
  void skip(const TreeChange& change);
  void note_lost(Ino ino, bool incomplete);
  void mark_lost_files();
  std::size_t report_lost_locks(const LockReclaimer::Owners& lost);

  const Deps d_;
  const EndedEpoch& ended_;
  InodeVersions versions_;
  LockReclaimer locks_;
  LockCoverage coverage_;
  std::set<Ino> covered_data_;  // these have a covered write
  Time first_lost_write_ = Time::max();
  std::set<Ino> covered_records_;  // later records of these contain a covered change
  std::vector<TreeChange> changes_;
  std::vector<const UncommittedWrite*> writes_;
  std::size_t next_write_ = 0;
  std::vector<Ino> unnamed_;  // created with O_TMPFILE
  std::set<Ino> created_, lost_;
  std::set<Ino> skipped_;  // later records of these contain a forwarded change that was left out
  decltype(RejoinLosses::kept_names) kept_names_;
  std::set<Ino> incomplete_;  // the part of lost_ whose content or attributes are affected
  std::set<Ino> misplaced_;   // the part of lost_ that should have another name
};

}  // namespace etcfs::fs
