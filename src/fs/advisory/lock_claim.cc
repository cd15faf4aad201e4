#include "fs/advisory/lock_claim.h"

namespace etcfs::fs {

LockProofs proofs_of(const LockNode& node, const LockFile& file, const LockClaim& claim,
                     bool witnessed) {
  if (file.local()) {
    const LockProof proof = witnessed ? LockProof::kProven : LockProof::kUnlessOthersHadTheFile;
    return {proof, proof};
  }
  LockProofs proofs{LockProof::kProven, LockProof::kProven};
  const Revision since = file.list.unchanged_since;
  if (file.key.revision() <= claim.epoch_end || (since != Revision{} && since < claim.epoch_end))
    return proofs;
  // A node that takes a conflicting lock removes the entry.
  const auto old_lock = [&](const LockRequest& request) {
    AdvisoryLock lock = node.lock_of(request);
    lock.epoch = claim.epoch;
    return lock;
  };
  const auto unused = [&](const LockRequest& request) {
    return holds(file.list, as_placeholder(old_lock(request), Placeholder::kUnused));
  };
  for (std::size_t i = 0; i < claim.released.size(); ++i)
    if (!unused(claim.released[i])) proofs.contested.insert(i);
  for (const LockRequest& request : claim.held) {
    const AdvisoryLock lock = old_lock(request);
    if (unused(request) || holds(file.list, as_placeholder(lock, Placeholder::kUntaken))) continue;
    if (!holds(file.list, lock)) proofs.lost_owners.insert(request.owner);
  }
  return proofs;
}

LockOutcome retake(const LockNode& node, const LockClaim& claim, AdvisoryLocks& list,
                   LockProofs& proofs) {
  const auto conflicts = [&](const LockRequest& request) {
    return find_conflict(list, node.lock_of(request)) != nullptr;
  };
  for (const LockRequest& request : claim.held)
    if (conflicts(request)) proofs.lost_owners.insert(request.owner);
  for (const LockRequest& request : claim.held)
    if (!proofs.lost_owners.contains(request.owner)) take(list, node.lock_of(request));
  std::vector<AdvisoryLock> released;
  for (std::size_t i = 0; i < claim.released.size(); ++i) {
    const bool full =
        list.held.size() + list.waiting.size() + 2 * released.size() >= kMostAdvisoryLocks;
    if (full || conflicts(claim.released[i])) proofs.contested.insert(i);
    if (!proofs.contested.contains(i)) released.push_back(node.lock_of(claim.released[i]));
  }
  // All released locks have one owner, whose shared lock would replace its exclusive one.
  std::ranges::stable_sort(released, {}, &AdvisoryLock::exclusive);
  for (const AdvisoryLock& lock : released) take(list, lock);
  return {node.owns(list) ? Locked::kYes : Locked::kRefused};
}

}  // namespace etcfs::fs
