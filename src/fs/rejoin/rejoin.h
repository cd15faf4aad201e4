// Rejoin carries a mount from a fenced epoch into the next one: it takes the advisory locks back,
// repeats the uncommitted changes, and makes sure that nothing builds on those it cannot repeat
// (docs/architecture/rejoin.md). No request is served meanwhile.
#pragma once

#include <set>
#include <vector>

#include "fs/advisory/host/directory_locks.h"
#include "fs/durability/losses.h"
#include "fs/rejoin/discard_plan.h"
#include "fs/rejoin/ended_epoch.h"
#include "fs/rejoin/foreign_changes.h"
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
    DirectoryLocks& directory_locks;
    StepReplayer::Deps steps;
    meta::CommitStream& stream;
    FileIo& io;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    HolderStopper& stopper;
    ForeignChanges& foreign;
    ExclusiveNames& exclusive_names;
    Processes* processes;  // may be null
    bool stop_lock_holders;
    bool refuse_dependents;
  };
  Rejoin(const Deps& deps, const EndedEpoch& ended);

  // Blocks. After an error the node must join again, and may then use the same EndedEpoch.
  Result<RejoinLosses> run();

 private:
  Result<void> erase_reclaiming();
  Result<void> find_conflicts(const std::vector<Ino>& existing);
  Result<void> find_taken_names();
  Result<std::set<Ino>> find_outdated_files();
  Result<void> replay();
  void update_plan();
  Result<void> replay_change(const TreeChange& change);
  Result<void> replay_writes(StepNo before);  // 0: all
  Result<void> replay_write(const UncommittedWrite& write);
  void discard_all();
  void discard(const UncommittedWrite& write);
  void discard(const TreeChange& change);
  void skip(const TreeChange& change);
  void mark_lost_files();
  void mark_outdated_handles(const std::set<Ino>& files);
  std::size_t report_lost_locks(const LockReclaimer::Owners& lost);

  const Deps d_;
  const EndedEpoch& ended_;
  InodeVersions versions_;
  LockReclaimer locks_;
  DiscardPlan plan_;
  std::vector<TreeChange> changes_;
  std::vector<const UncommittedWrite*> writes_;
  std::size_t next_change_ = 0, next_write_ = 0;
  std::vector<Ino> unnamed_;  // created with O_TMPFILE
  std::set<Ino> created_;
  Omissions omitted_{created_};
  decltype(RejoinLosses::kept_names) kept_names_;
};

}  // namespace etcfs::fs
