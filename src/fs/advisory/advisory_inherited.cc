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

// All released locks have one owner, whose shared lock would replace its exclusive one.
void take_released(AdvisoryLocks& list, std::vector<AdvisoryLock> locks) {
  std::ranges::stable_sort(locks, {}, &AdvisoryLock::exclusive);
  for (const AdvisoryLock& lock : locks)
    if (!find_conflict(list, lock)) take(list, lock);
}

}  // namespace

void Advisory::inherit(const std::vector<LegacyLock>& locks,
                       const std::vector<LegacyLock>& releases) {
  const auto file_of = [this](Ino ino) -> File& {
    auto& file = files_[ino];
    if (!file) file = std::make_unique<File>(ino);
    return *file;
  };
  for (const auto& [ino, lock] : locks) {
    file_of(ino).list.held.push_back(lock_of(lock));
    local_.add(ino, lock_of(lock));
  }
  for (const auto& [ino, release] : releases) {
    const bool unlock = release.type == LockRequest::Type::kUnlock;
    begin_release(file_of(ino),
                  {unlock ? LockOp::Kind::kUnlock : LockOp::Kind::kLock, lock_of(release)});
  }
  for (const auto& [ino, file] : files_) {
    std::ranges::sort(file->list.held);
    const meta::Mutation list = move_to_key(*file, file->list);
    file->inherited = true;
    if (file->release) continue;  // it had a key, which only the holder of X may create again
    const meta::Txn put{.compares = {{.target = meta::Compare::Target::kVersion, .key = list.key}},
                        .success = {meta::PutOp{list.key, *list.value}}};
    d_.stream.append({.conditional = {std::make_shared<meta::Txn>(put)}});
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

// A witness does not say what was locked. Another node's therefore becomes placeholders in the key,
// which only a conflicting lock removes. Returns whether the list is in the key now.
bool Advisory::replace_witnesses(File& file) {
  const OpenReferences::ErasedWitnesses erased = erase_witnesses(file.ino);
  file.witness = erased.own;
  if (erased.epochs.empty()) return false;
  file.list = {};
  for (const auto& [node, epoch] : erased.epochs)
    add_placeholders(file.list, node, epoch, Placeholder::kUnused);
  d_.stream.append({.mutations = {move_to_key(file, file.list)}});
  d_.cache.family(file.ino.family()).peers.add_lock_list(file.ino);
  return true;
}

Advisory::Proofs Advisory::proofs_of(const File& file, const Claim& claim) const {
  if (file.mode == Mode::kLocal) {
    const bool witnessed =
        file.witness_era == file.era && file.witness != Epoch{} && file.witness == claim.epoch;
    const Proof proof = witnessed ? Proof::kProven : Proof::kUnlessOthersHadTheFile;
    return {proof, proof};
  }
  const Revision since = file.list.unchanged_since;
  if (file.revision <= claim.epoch_end || (since != Revision{} && since < claim.epoch_end))
    return {Proof::kProven, Proof::kProven};
  // A node that takes a conflicting lock removes the entry.
  const auto old_lock = [&](const LockRequest& request) {
    AdvisoryLock lock = lock_of(request);
    lock.epoch = claim.epoch;
    return lock;
  };
  const auto unused = [&](const LockRequest& request) {
    return holds(file.list, as_placeholder(old_lock(request), Placeholder::kUnused));
  };
  Proofs proofs{Proof::kProven, Proof::kProven};
  for (std::size_t i = 0; i < claim.released.size(); ++i)
    if (!unused(claim.released[i])) proofs.contested.insert(i);
  for (const LockRequest& request : claim.held) {
    const AdvisoryLock lock = old_lock(request);
    if (unused(request) || holds(file.list, as_placeholder(lock, Placeholder::kUntaken))) continue;
    if (!holds(file.list, lock)) proofs.lost_owners.insert(request.owner);
  }
  return proofs;
}

Result<Advisory::Proofs> Advisory::reclaim(Ino ino, const Claim& claim) {
  const Use file(*this, ino);
  Proofs proofs;
  const auto edit = [&](AdvisoryLocks& list) -> LockOutcome {
    if (owns(list)) return {Locked::kYes};  // an attempt of unknown outcome was applied
    proofs = proofs_of(*file, claim);
    const auto conflicts = [&](const LockRequest& request) {
      const AdvisoryLock* other = find_conflict(list, lock_of(request));
      return other && !ours(*other);
    };
    for (const LockRequest& request : claim.held)
      if (conflicts(request)) proofs.lost_owners.insert(request.owner);
    for (const LockRequest& request : claim.held)
      if (!proofs.lost_owners.contains(request.owner)) take(list, lock_of(request));
    std::vector<AdvisoryLock> released;
    for (std::size_t i = 0; i < claim.released.size(); ++i) {
      const bool full =
          list.held.size() + list.waiting.size() + 2 * released.size() >= kMostAdvisoryLocks;
      if (full || conflicts(claim.released[i])) proofs.contested.insert(i);
      if (!proofs.contested.contains(i)) released.push_back(lock_of(claim.released[i]));
    }
    take_released(list, std::move(released));
    return {owns(list) ? Locked::kYes : Locked::kRefused};
  };
  ETCFS_TRY(const LockOutcome outcome, change(*file, edit, Refusal::kIsRetried, nullptr));
  if (outcome.result == Locked::kYes)
    for (const LockRequest& request : claim.held)
      if (!proofs.lost_owners.contains(request.owner))
        note_granted(ino, request, claim.origins.at(request.owner));
  return proofs;
}

}  // namespace etcfs::fs
