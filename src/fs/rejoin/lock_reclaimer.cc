#include "fs/rejoin/lock_reclaimer.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "base/log.h"

namespace etcfs::fs {
namespace {

// The kernel's owners are scrambled pointers.
constexpr std::uint64_t kReleasedOwner = 0;

}  // namespace

LockReclaimer::LockReclaimer(const Deps& deps, const EndedEpoch& ended, InodeVersions& versions)
    : d_(deps), versions_(versions), all_proven_(ended.locks_known) {
  std::set<std::uint64_t> owners;
  for (const LockOwner& owner : ended.legacy.lock_owners) owners.insert(owner.owner);
  // Without a descriptor, no close would release the lock.
  for (const LegacyLock& held : ended.legacy.locks)
    if (owners.contains(held.lock.owner)) files_[held.ino].claim.held.push_back(held.lock);
  for (const ReleasedLocks& released : ended.released.value_or(std::vector<ReleasedLocks>{})) {
    File& file = files_[released.ino];
    file.deleted_here = released.file_deleted;
    for (const std::optional<LockRequest>& lock : {released.flock, released.posix})
      if (lock) file.claim.released.emplace_back(*lock).owner = kReleasedOwner;
  }
  for (auto& [ino, file] : files_) {
    file.claim.epoch = ended.epoch;
    file.claim.epoch_end = versions.epoch_end();
  }
}

// The history comes second, so that no lock release replaces a witness in the meantime.
Result<void> LockReclaimer::reclaim_existing(const std::set<Ino>& created) {
  std::vector<Ino> existing;
  for (const auto& [ino, file] : files_) {
    if (created.contains(ino))
      awaited_.insert(ino);
    else
      existing.push_back(ino);
  }
  ETCFS_CHECK(for_each_inode(d_.lifecycle, existing,
                             [this](Ino ino) { return reclaim(ino, files_.at(ino)); }));
  return for_each_inode(d_.lifecycle, existing, [this](Ino ino) -> Result<void> {
    ETCFS_CHECK(consult_history(ino, files_.at(ino)));
    conclude(ino, files_.at(ino));
    return {};
  });
}

// No other node has seen the file yet.
Result<void> LockReclaimer::reclaim_created(Ino ino) {
  if (awaited_.erase(ino) == 0) return {};
  File& file = files_.at(ino);
  ETCFS_CHECK(reclaim(ino, file));
  for (Proof* proof : {&file.proofs.held, &file.proofs.released})
    if (*proof == Proof::kUnlessOthersHadTheFile) *proof = Proof::kProven;
  conclude(ino, file);
  return {};
}

Result<void> LockReclaimer::reclaim(Ino ino, File& file) {
  const auto proofs = d_.advisory.reclaim(ino, file.claim);
  if (!proofs && ends_rejoin(proofs.error())) return proofs.error();
  if (proofs) file.proofs = *proofs;
  if (proofs || proofs.error() != Reason::kStale || !file.deleted_here) return {};
  // Another node may have created the lock file again.
  ETCFS_TRY(const bool unchanged, versions_.record_unchanged(Ino(ino.family(), 0)));
  if (unchanged) file.proofs.released = Proof::kProven;
  return {};
}

Result<void> LockReclaimer::consult_history(Ino ino, File& file) {
  if (file.proofs.held != Proof::kUnlessOthersHadTheFile) return {};
  ETCFS_TRY(const bool others, versions_.others_may_have_locked(ino));
  file.proofs.held = file.proofs.released = others ? Proof::kNone : Proof::kProven;
  return {};
}

void LockReclaimer::conclude(Ino ino, const File& file) {
  if (!file.claim.released.empty() && file.proofs.released != Proof::kProven) {
    if (std::exchange(all_proven_, false))
      ETCFS_LOG_INFO("not repeating further changes: another node may have locked a file meanwhile",
                     log::field("ino", ino.v));
  }
  for (const LockRequest& lock : file.claim.held) {
    if (file.proofs.held == Proof::kProven && !file.proofs.lost_owners.contains(lock.owner))
      continue;
    all_proven_ = false;
    lost_.emplace(ino, lock.owner);
    d_.advisory.drop_owner(ino, lock.kind, lock.owner);
  }
}

LockReclaimer::Owners LockReclaimer::finish() {
  for (const auto& [ino, file] : files_) {
    if (awaited_.contains(ino))
      for (const LockRequest& lock : file.claim.held) lost_.emplace(ino, lock.owner);
    for (const LockRequest& lock : file.claim.released)
      d_.advisory.drop_owner(ino, lock.kind, lock.owner);
  }
  return lost_;
}

}  // namespace etcfs::fs
