// Advisory locks outlive this process and this epoch.
//
// After a restart, the next process puts the lists that were in memory into their keys, as when X
// of the file is given up; a key that stands already says more than we know. After a fence, the
// next epoch needs proof that no other node has had the locks (docs/architecture/rejoin.md).
#include <algorithm>

#include "fs/advisory/advisory.h"

namespace etcfs::fs {
namespace {

// Locks that are held for less time cost no commit.
constexpr Nanos kWitnessDelay = 100ms;

}  // namespace

void Advisory::inherit(const std::vector<LegacyLock>& locks) {
  for (std::size_t i = 0; i < locks.size();) {
    const Ino ino = locks[i].ino;
    File& file = *(files_[ino] = std::make_unique<File>(ino));
    for (; i < locks.size() && locks[i].ino == ino; ++i) {
      file.list.held.push_back(lock_of(locks[i].lock));
      local_.add(ino, file.list.held.back());
    }
    std::sort(file.list.held.begin(), file.list.held.end());
    set_mode(file, Mode::kShared);
    file.published = true;
    file.own_value = meta::encode(file.list);
    file.last_foreign = file.last_used = rt::now();
    auto put = std::make_shared<meta::Txn>();
    put->compares.push_back({.target = meta::Compare::Target::kVersion, .key = d_.keys.plock(ino)});
    put->success.emplace_back(meta::PutOp{d_.keys.plock(ino), file.own_value, 0});
    meta::Step step;
    step.conditional.push_back(std::move(put));
    d_.stream.append(std::move(step));
  }
}

void Advisory::store_witness_soon(const File& file) {
  if (file.mode != Mode::kLocal || stopping_ || !d_.open_refs.lacks_witness(file.ino)) return;
  unwitnessed_.insert(file.ino);
  if (std::exchange(witness_timer_, true)) return;
  d_.lifecycle.spawn([this] {
    if (d_.lifecycle.sleep_for(kWitnessDelay)) store_witnesses();
    witness_timer_ = false;
  });
}

void Advisory::store_witnesses() {
  for (const Ino ino : std::exchange(unwitnessed_, {})) {
    const File* file = find_file(ino);
    if (file && file->mode == Mode::kLocal && held(*file) == LockMode::kExclusive)
      d_.open_refs.store_witness(ino);
  }
}

Advisory::Proofs Advisory::proofs_of(const File& file, const Claim& claim) const {
  if (file.mode == Mode::kLocal) {
    const bool witnessed =
        file.witness_era == file.era && file.witness != Epoch{} && file.witness == claim.epoch;
    const Proof proof = witnessed ? Proof::kProven : Proof::kUnlessOthersHadTheFile;
    return {proof, proof};
  }
  if (file.revision <= claim.epoch_end) return {Proof::kProven, Proof::kProven};
  // A node that takes a conflicting lock removes the entry.
  Proofs proofs{Proof::kProven, Proof::kNone};
  for (const LockRequest& request : claim.held) {
    AdvisoryLock lock = lock_of(request);
    lock.epoch = claim.epoch;
    if (!holds(file.list, lock)) proofs.lost_owners.insert(request.owner);
  }
  return proofs;
}

Result<Advisory::Proofs> Advisory::reclaim(Ino ino, const Claim& claim) {
  const Use file(*this, ino);
  Proofs proofs;
  const auto edit = [&](AdvisoryLocks& list) {
    if (owns(list)) return Locked::kYes;  // an attempt of unknown outcome was applied
    proofs = proofs_of(*file, claim);
    const auto conflicts = [&](const LockRequest& request) {
      const AdvisoryLock* other = find_conflict(list, lock_of(request));
      return other && !ours(*other);
    };
    for (const LockRequest& request : claim.held)
      if (conflicts(request)) proofs.lost_owners.insert(request.owner);
    if (std::ranges::any_of(claim.released, conflicts)) proofs.released = Proof::kNone;
    for (const LockRequest& request : claim.held)
      if (!proofs.lost_owners.contains(request.owner)) take(list, lock_of(request));
    for (const LockRequest& request : claim.released)
      if (proofs.released != Proof::kNone && !find_conflict(list, lock_of(request)))
        take(list, lock_of(request));
    return owns(list) ? Locked::kYes : Locked::kRefused;
  };
  ETCFS_TRY(const Locked result, change(*file, edit, Refusal::kIsRetried));
  if (result == Locked::kYes)
    for (const LockRequest& request : claim.held)
      if (!proofs.lost_owners.contains(request.owner)) note_granted(ino, request);
  return proofs;
}

}  // namespace etcfs::fs
