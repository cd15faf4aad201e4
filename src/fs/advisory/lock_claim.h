// After a fence, the next epoch takes a lock again only with proof that no other node has had it
// (docs/architecture/rejoin.md). These functions judge and apply such a claim, and do not block.
#pragma once

#include <set>

#include "fs/advisory/lock_file.h"
#include "fs/durability/processes.h"

namespace etcfs::fs {

// The locks of one file that an ended epoch of this node had.
struct LockClaim {
  Epoch epoch;
  Revision epoch_end;  // 0: not known
  std::vector<LockRequest> held, released;
  std::map<std::uint64_t, LockOrigin> origins;  // of the held ones, by owner
};
enum class LockProof {  // that no other node has had them since
  kNone,
  kUnlessOthersHadTheFile,  // exclusively, which lets them lock in memory
  kProven
};
struct LockProofs {
  LockProof held = LockProof::kNone, released = LockProof::kNone;
  std::set<std::uint64_t> lost_owners;  // `held` does not apply to their locks
  std::set<std::size_t> contested;      // nor `released` to the locks at these positions
};

// `witnessed` counts only for a list in kLocal.
LockProofs proofs_of(const LockNode& node, const LockFile& file, const LockClaim& claim,
                     bool witnessed);
// Adds the claim's locks to `list`, and notes in `proofs` those that conflict.
LockOutcome retake(const LockNode& node, const LockClaim& claim, AdvisoryLocks& list,
                   LockProofs& proofs);

}  // namespace etcfs::fs
