// ListRouter: takes each request to the mode of the file's list, and follows the list when it
// moves.
#pragma once

#include "fs/advisory/client_mode.h"

namespace etcfs::fs {

class ListRouter {
 public:
  struct Deps {
    const OpenReferences& open_refs;
    const LockNode& node;
    LockFiles& files;
    ListMode& local_mode;
    KeyMode& key_mode;
    MasterMode& master_mode;
    ListMode& client_mode;
  };
  explicit ListRouter(const Deps& deps) : d_(deps) {}

  // Runs the edit on the list, in one moment for the whole cluster; perhaps several times, of which
  // the last one counts. A refusal is only reported of a list that was current during the call.
  Result<LockOutcome> change(LockFile& file, const ListChange& change);
  Result<LockOutcome> run(LockFile& file, const LockOp& op, ListChange::Refusal refusal);
  // Runs a process's kLock or kTest. While only a rejoining node's released locks refuse it, it is
  // repeated for a limited time.
  Result<LockOutcome> request(LockFile& file, const LockOp& op, const Caller& caller);
  Result<void> wait(LockFile& file, const AdvisoryLock& lock, const Caller& caller);

  // Neither blocks. See Advisory.
  void publish(Family family, const LockRelease& release, std::vector<meta::Mutation>& out);
  void forget(Ino ino);

 private:
  ListMode& mode_of(const LockFile& file) const;
  bool may_go(const LockFile& file, const AdvisoryLock& lock, Time since) const;

  const Deps d_;
};

}  // namespace etcfs::fs
