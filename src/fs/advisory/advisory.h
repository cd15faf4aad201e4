// Advisory: the advisory locks of the whole cluster (docs/architecture/advisory-locks.md).
//
// A file's list of locks is in one place at any moment, and each place has its ListMode: the memory
// of the node that holds X of the file (LocalMode), plock/<ino> (KeyMode), or the memory of the
// master that the key names (MasterMode there, ClientMode elsewhere). This class connects them.
// Waiting holds nothing: no family lock, no pin. Locks and waits die with their epoch.
#pragma once

#include "fs/advisory/list_router.h"
#include "fs/advisory/lock_claim.h"

namespace etcfs::fs {

class Advisory {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    peer::Channel& channel;
    MemoryFile* memory;  // may be null
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    Damage& damage;
    OpenReferences& open_refs;
    OperationRunner& runner;
    cluster::Sharing& sharing;
    std::uint64_t generation;
  };
  explicit Advisory(const Deps& deps);
  void start();  // after inherit()

  // All block, but on a file whose list is in memory they do not wait for anything but a lock.
  // kWouldBlock, kInterrupted, kNoLocks (too many), kStale; kFenced, kShutdown.
  Result<void> lock(const Caller& caller, Ino ino, const LockRequest& request, bool wait);
  // The process gets the reply now.
  void note_granted(Ino ino, const LockRequest& request, const LockOrigin& origin);
  // Whether its owner has been told that it holds a part of the range. Does not block.
  bool overlaps_own_lock(Ino ino, const LockRequest& request) const;
  Result<void> unlock(Ino ino, const LockRequest& request);
  Result<LockRequest> find(Ino ino, const LockRequest& request);  // type kUnlock: free
  // All that the owner has of a kind. Asks nobody unless there is something.
  void drop_owner(Ino ino, LockRequest::Kind kind, std::uint64_t owner);

  // Files of a family are given up, as far as X of them was held and is not kept, in the release
  // step that follows without a break. Adds their keys. Does not block.
  void publish(Family family, const LockRelease& release, std::vector<meta::Mutation>& out) {
    router_.publish(family, release, out);
  }
  bool may_have_key(Ino ino) const;  // as far as this class knows
  bool held_here(Ino ino) const;     // there are locks, in memory
  const LocalLocks& local() const { return local_; }
  // How many more locks this node would hold after the request. Does not block.
  std::int64_t added_locks(Ino ino, const LockRequest& request) const {
    return local_.growth(ino, node_.lock_of(request), request.type == LockRequest::Type::kUnlock);
  }
  // The reply to kLocksRequest (lock_report.h), from entry `first` on. Does not block.
  std::string report(std::uint64_t first) const { return local_mode_.report(first); }
  // The reply to kMasterListRequest with this suffix. Blocks.
  Result<std::string> report_of_master(std::string_view suffix);
  // Of a predecessor of this process, by file; before anything else. Does not block.
  void inherit(const std::vector<LegacyLock>& locks, const std::vector<LegacyLock>& releases);

  using Claim = LockClaim;
  using Proof = LockProof;
  using Proofs = LockProofs;
  // Takes the locks again unless their proof is kNone. Blocks.
  Result<Proofs> reclaim(Ino ino, const Claim& claim);
  // Stores the witnesses of new locks at once (see OpenReferences). Does not block.
  void store_witnesses() { local_mode_.store_witnesses(); }
  // Under X, before the file is locked in memory or deleted. Does not block.
  OpenReferences::ErasedWitnesses erase_witnesses(Ino ino) {
    return local_mode_.erase_witnesses(ino);
  }

  void forget(Ino ino);    // the file is deleted
  void on_epoch_raised();  // whoever waits for a dead holder
  void stop();             // ends what runs in the background, and all locks

 private:
  Result<void> remove_from_list(Ino ino, const AdvisoryLock& lock);
  meta::LockReply on_call(const peer::Request& request);

  const Deps d_;
  Tenures tenures_;
  LockNode node_{{d_.guard, d_.membership, d_.cache, tenures_, d_.generation}};
  LockFiles files_{{d_.kv, d_.keys, d_.guard, d_.stream, d_.cache, d_.damage, node_}};
  LocalLocks local_{d_.memory};
  LocalMode local_mode_{
      {d_.stream, d_.membership, d_.lifecycle, d_.lease, d_.cache, d_.open_refs, node_, files_}};
  KeyMode key_mode_{{d_.lifecycle, d_.cache, d_.runner, node_, files_, d_.sharing, local_mode_}};
  MasterMode master_mode_{{d_.stream, d_.channel, d_.memory, d_.lifecycle, tenures_, node_, files_,
                           d_.sharing, key_mode_}};
  ClientMode client_mode_{{d_.memory, d_.lifecycle, tenures_, node_, files_, local_, d_.sharing,
                           key_mode_, master_mode_}};
  ListRouter router_{
      {d_.open_refs, node_, files_, local_mode_, key_mode_, master_mode_, client_mode_}};
};

}  // namespace etcfs::fs
