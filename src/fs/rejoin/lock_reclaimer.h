// LockReclaimer takes the advisory locks of an ended epoch again, where it can prove that no other
// node has had them since. It also takes the locks that were released while changes made under them
// were uncommitted, and keeps those until it has repeated the changes. All members block.
#pragma once

#include <map>
#include <set>
#include <utility>

#include "fs/advisory/advisory.h"
#include "fs/rejoin/ended_epoch.h"
#include "fs/rejoin/inode_versions.h"
#include "fs/rejoin/lock_coverage.h"

namespace etcfs::fs {

class LockReclaimer {
 public:
  struct Deps {
    Lifecycle& lifecycle;
    Advisory& advisory;
    const OpenFileTable& opens;
  };
  using Owners = std::set<std::pair<Ino, std::uint64_t>>;

  LockReclaimer(const Deps& deps, const EndedEpoch& ended, InodeVersions& versions);

  // Covers all files but those that an uncommitted step creates.
  Result<void> reclaim_existing(const std::set<Ino>& created);
  Result<void> reclaim_created(Ino ino);  // right after its creation was repeated
  bool give_up_created(Ino ino);          // it will not be repeated; false if that costs no lock
  // The locks that have turned out to lack a proof since the last call.
  std::vector<UnprovenLock> take_unproven() { return std::exchange(unproven_, {}); }
  // Unlocks the released locks again. Returns the owners whose held locks are lost.
  Owners finish();

 private:
  using Proof = Advisory::Proof;
  struct File {
    Advisory::Claim claim;
    // Each released lock, with the position of its equal in the claim.
    std::vector<std::pair<std::size_t, const ReleasedLocks*>> released;
    bool deleted_here = false;
    Advisory::Proofs proofs;
  };

  void claim_held(const EndedEpoch& ended);
  void claim_released(const std::vector<ReleasedLocks>& all);
  Result<void> reclaim(Ino ino, File& file);
  Result<void> consult_history(Ino ino, File& file);
  void conclude(Ino ino, const File& file);

  const Deps d_;
  InodeVersions& versions_;
  std::map<Ino, File> files_;
  std::set<Ino> awaited_;
  Owners lost_;
  std::vector<UnprovenLock> unproven_;
};

}  // namespace etcfs::fs
