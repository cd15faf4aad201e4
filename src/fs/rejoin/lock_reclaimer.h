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

namespace etcfs::fs {

class LockReclaimer {
 public:
  struct Deps {
    Lifecycle& lifecycle;
    Advisory& advisory;
  };
  using Owners = std::set<std::pair<Ino, std::uint64_t>>;

  LockReclaimer(const Deps& deps, const EndedEpoch& ended, InodeVersions& versions);

  // Covers all files but those that an uncommitted step creates.
  Result<void> reclaim_existing(const std::set<Ino>& created);
  Result<void> reclaim_created(Ino ino);  // right after its creation was repeated
  // True if no lock has failed so far.
  bool all_proven() const { return all_proven_; }
  bool awaits_files() const { return !awaited_.empty(); }
  // Unlocks the released locks again. Returns the owners whose held locks are lost.
  Owners finish();

 private:
  using Proof = Advisory::Proof;
  struct File {
    Advisory::Claim claim;
    bool deleted_here = false;
    Advisory::Proofs proofs;
  };

  Result<void> reclaim(Ino ino, File& file);
  Result<void> consult_history(Ino ino, File& file);
  void conclude(Ino ino, const File& file);

  const Deps d_;
  InodeVersions& versions_;
  std::map<Ino, File> files_;
  std::set<Ino> awaited_;
  Owners lost_;
  bool all_proven_;
};

}  // namespace etcfs::fs
