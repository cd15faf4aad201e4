#include "fs/rejoin/lock_reclaimer.h"

#include <algorithm>
#include <tuple>
#include <utility>
#include <vector>

#include "base/log.h"

namespace etcfs::fs {

LockReclaimer::LockReclaimer(const Deps& deps, const EndedEpoch& ended, InodeVersions& versions)
    : d_(deps), versions_(versions) {
  claim_held(ended);
  if (ended.released) claim_released(*ended.released);
  for (auto& [ino, file] : files_) {
    file.claim.epoch = ended.epoch;
    file.claim.epoch_end = versions.epoch_end();
  }
}

void LockReclaimer::claim_held(const EndedEpoch& ended) {
  // Without a descriptor, no close would release the lock.
  for (const LockedHandle& locked : d_.opens.handles_of(ended.legacy.locks))
    for (const LockedHandle::Owner& owner : locked.owners) {
      LockOrigin& origin = files_[locked.ino].claim.origins[owner.id];
      const auto known = ended.lock_origins.find({locked.ino, owner.id});
      if (known != ended.lock_origins.end()) origin = known->second;
      // The origin keeps its descriptor, by which LocalLocks recognizes a reused owner id. That may
      // be closed, and a restarted process knows nothing but the descriptors.
      const OpenFile* own = d_.opens.file(origin.handle);
      if (!own || !own->lock_owners.contains(owner.id)) origin.handle = locked.handle;
    }
  for (const auto& [ino, lock] : ended.legacy.locks)
    if (files_.contains(ino) && files_.at(ino).claim.origins.contains(lock.owner))
      files_.at(ino).claim.held.push_back(lock);
}

void LockReclaimer::claim_released(const std::vector<ReleasedLocks>& all) {
  using Key = std::tuple<Ino, LockRequest::Kind, LockRequest::Type, std::uint64_t, std::uint64_t>;
  std::map<Key, std::size_t> positions;
  for (const ReleasedLocks& released : all) {
    File& file = files_[released.ino];
    file.deleted_here = released.file_deleted;
    const LockRequest& lock = released.lock;
    const auto [position, is_new] = positions.try_emplace(
        {released.ino, lock.kind, lock.type, lock.start, lock.end}, file.claim.released.size());
    if (is_new) file.claim.released.emplace_back(lock).owner = kReleasedOwner;
    file.released.emplace_back(position->second, &released);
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

bool LockReclaimer::give_up_created(Ino ino) {
  if (awaited_.erase(ino) == 0) return false;
  conclude(ino, files_.at(ino));
  return true;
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
  const std::size_t before = unproven_.size();
  for (const auto& [position, released] : file.released)
    if (file.proofs.released != Proof::kProven || file.proofs.contested.contains(position))
      unproven_.push_back({LockedHandle::Owner::of(released->lock), released->origin});
  if (before == 0 && !unproven_.empty())
    ETCFS_LOG_INFO("another node may have had a lock that was released before the fence",
                   log::field("ino", ino.v));
  for (const LockRequest& lock : file.claim.held) {
    if (file.proofs.held == Proof::kProven && !file.proofs.lost_owners.contains(lock.owner))
      continue;
    if (lost_.emplace(ino, lock.owner).second)
      unproven_.push_back({LockedHandle::Owner::of(lock), file.claim.origins.at(lock.owner)});
    d_.advisory.drop_owner(ino, lock.kind, lock.owner);
  }
}

LockReclaimer::Owners LockReclaimer::finish() {
  while (!awaited_.empty()) give_up_created(*awaited_.begin());
  for (const auto& [ino, file] : files_) {
    for (const LockRequest& lock : file.claim.released)
      d_.advisory.drop_owner(ino, lock.kind, lock.owner);
  }
  return lost_;
}

}  // namespace etcfs::fs
