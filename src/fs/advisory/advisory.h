// Advisory locks of the whole cluster (design section 8; docs/architecture/advisory-locks.md).
//
// A file's list of locks is in one place at any moment: in the memory of the node that holds X of
// the file (kLocal), in plock/<ino> (kShared), where every node changes it by compare-and-swap, or
// in the memory of the master that the key names (kMaster there, kClient elsewhere; see
// docs/architecture/lock-masters.md).
// - The key exists: everybody goes through it, whatever family locks they hold.
// - It does not: only the holder of X may lock, in memory.
// - Giving X up with locks held puts the key, in the release step; to delete it takes X, a pin, and
//   a list with nobody else in it.
// - A file in a snapshot has no family lock, so its list is always in the key.
// Waiting holds nothing: no family lock, no pin. Locks and waits die with their epoch.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/memory_file.h"
#include "cluster/lock_modes.h"
#include "cluster/membership.h"
#include "fs/advisory/local_locks.h"
#include "fs/advisory/lock_activity.h"
#include "fs/advisory/lock_list.h"
#include "fs/advisory/lock_op.h"
#include "fs/advisory/tenures.h"
#include "fs/cache/metadata_cache.h"
#include "fs/damage/damage.h"
#include "fs/legacy.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/open/open_references.h"
#include "fs/request/operation_runner.h"
#include "fs/types.h"
#include "meta/commit_stream.h"
#include "meta/guard.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "rt/rt.h"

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
    std::uint64_t generation;
  };
  explicit Advisory(const Deps& deps);
  void start();  // after inherit()

  // All block, but on a file whose list is in memory they do not wait for anything but a lock.
  // kWouldBlock, kInterrupted, kNoLocks (too many), kStale; kFenced, kShutdown.
  Result<void> lock(const Caller& caller, Ino ino, const LockRequest& request, bool wait);
  // The process gets the reply now.
  void note_granted(Ino ino, const LockRequest& request, const LockOrigin& origin);
  Result<void> unlock(Ino ino, const LockRequest& request);
  Result<LockRequest> find(Ino ino, const LockRequest& request);  // type kUnlock: free
  // All that the owner has of a kind. Asks nobody unless there is something.
  void drop_owner(Ino ino, LockRequest::Kind kind, std::uint64_t owner);

  // Files of a family are given up, as far as X of them was held and is not kept, in the release
  // step that follows without a break. Adds their keys. Does not block.
  void publish(Family family, const LockRelease& release, std::vector<meta::Mutation>& out);
  bool may_have_key(Ino ino) const;  // as far as this class knows
  bool held_here(Ino ino) const;     // there are locks, in memory
  const LocalLocks& local() const { return local_; }
  // How many more locks this node would hold after the request. Does not block.
  std::int64_t added_locks(Ino ino, const LockRequest& request) const {
    return local_.growth(ino, lock_of(request), request.type == LockRequest::Type::kUnlock);
  }
  // The reply to kLocksRequest (lock_report.h), from entry `first` on. Does not block.
  std::string report(std::uint64_t first) const;
  // The reply to kMasterListRequest with this suffix. Blocks.
  Result<std::string> report_of_master(std::string_view suffix);
  // Of a predecessor of this process, by file; before anything else. Does not block.
  void inherit(const std::vector<LegacyLock>& locks, const std::vector<LegacyLock>& releases);

  // The locks of one file that an ended epoch of this node had.
  struct Claim {
    Epoch epoch;
    Revision epoch_end;  // 0: not known
    std::vector<LockRequest> held, released;
    std::map<std::uint64_t, LockOrigin> origins;  // of the held ones, by owner
  };
  enum class Proof {  // that no other node has had them since
    kNone,
    kUnlessOthersHadTheFile,  // exclusively, which lets them lock in memory
    kProven
  };
  struct Proofs {
    Proof held = Proof::kNone, released = Proof::kNone;
    std::set<std::uint64_t> lost_owners;  // `held` does not apply to their locks
    std::set<std::size_t> contested;      // nor `released` to the locks at these positions
  };
  // Takes them again unless their proof is kNone. Blocks.
  Result<Proofs> reclaim(Ino ino, const Claim& claim);
  // Stores the witnesses of new locks at once (see OpenReferences). Does not block.
  void store_witnesses();
  // Under X, before the file is locked in memory or deleted. Does not block.
  OpenReferences::ErasedWitnesses erase_witnesses(Ino ino);

  void forget(Ino ino);    // the file is deleted
  void on_epoch_raised();  // whoever waits for a dead holder
  void stop();             // ends what runs in the background, and all locks

 private:
  enum class Mode { kUnknown, kLocal, kShared, kMaster, kClient };
  struct Served {  // what a master keeps beside the list
    std::set<peer::PeerId> callers;
    std::uint64_t tickets = 0, old_tickets = 0;  // issued so far, and up to the last maintain()
    Time held_changed{};
    Revision unchanged_since;
    NodeName sole_user;  // of the last `sole_uses` requests, the first of which came at sole_since
    std::uint64_t sole_uses = 0;
    Time sole_since{};
  };
  struct Release {  // was sent to a master, which has not confirmed it
    LockOp op;
    Kept record;
  };
  struct File {
    explicit File(Ino ino_in) : ino(ino_in) {}
    const Ino ino;
    Mode mode = Mode::kUnknown;
    std::uint64_t era = 0;   // raised when the list moves: what was asked before it tells nothing
    AdvisoryLocks list;      // under another node's mastership, only this node's entries
    Revision revision;       // kShared: list is the key's value as of it; 0: to be read
    Revision floor;          // what stood in the key up to here counts no more
    bool published = false;  // kShared: by a step of ours that may not have committed
    std::string own_value;   // the value that we have put last, or are putting
    rt::Mutex changing;      // kShared: one change of the key at a time
    rt::Condition changed;   // the list
    rt::Condition attend;    // the follower is to look
    unsigned users = 0;      // fibers that have it in hand
    Time last_used{}, last_foreign{}, last_read{};
    std::uint64_t uses = 0;  // since last_foreign
    bool followed = false;
    Epoch witness;  // of this node, found when the list came into memory
    std::uint64_t witness_era = 0;
    std::optional<AdvisoryLocks> delegated;  // kShared: the key's value, if it names a master
    // While the key names it, `list` and not the key has this node's entries.
    std::optional<meta::Delegation> delegation;
    bool inherited = false;     // the same holds for any delegation that the next read finds
    std::uint64_t version = 0;  // kMaster, kClient: of the list
    std::optional<Release> release;
    std::unique_ptr<Served> served;
  };
  // Keeps a file's record from being dropped.
  class Use {
   public:
    Use(Advisory& a, Ino ino);
    ~Use();
    Use(const Use&) = delete;
    File& operator*() const { return *file_; }
    File* operator->() const { return file_; }

   private:
    Advisory& a_;
    File* file_;
  };
  using Edit = std::function<LockOutcome(AdvisoryLocks&)>;
  enum class Refusal { kIsAnError, kIsRetried };  // of etcd to write: NOSPACE and the like

  AdvisoryLock lock_of(const LockRequest& request) const;
  bool ours(const AdvisoryLock& lock) const;
  bool current(const NodeName& node, Epoch epoch) const;
  bool of_fenced_node(const AdvisoryLock& lock) const {  // another one
    return lock.node != d_.guard.node() &&
           (is_placeholder(lock) || !current(lock.node, lock.epoch));
  }
  bool orphaned(const AdvisoryLock& wait) const;
  peer::PeerId self() const { return {d_.guard.node(), d_.guard.epoch()}; }
  bool owns(const AdvisoryLocks& list) const;
  File* find_file(Ino ino);
  void set_mode(File& file, Mode mode);
  meta::LockMode held(const File& file) const;  // of its family, usable now
  void drop_unused(File& file);
  void note_local(File& file);
  meta::Mutation move_to_key(File& file, const AdvisoryLocks& value);
  void store_witness_soon(const File& file);
  bool replace_witnesses(File& file);
  Proofs proofs_of(const File& file, const Claim& claim) const;
  Result<void> going() const { return tenures_.may_wait(); }

  // Runs `edit` on the list, in one moment for the whole cluster; perhaps several times, of which
  // the last one counts. A refusal is only reported of a list that was current during the call.
  // Only an edit that is described by `op` can run at a master.
  Result<LockOutcome> change(File& file, const Edit& edit, Refusal refusal, const LockOp* op);
  Result<LockOutcome> run(File& file, const LockOp& op, Refusal refusal);
  Result<void> find_mode(File& file);
  Result<void> remove_from_list(Ino ino, const AdvisoryLock& lock);
  Result<void> wait(File& file, const AdvisoryLock& lock, const Caller& caller);
  bool may_go(const File& file, const AdvisoryLock& lock, Time since) const;

  // advisory_key.cc
  class Turn;
  enum class Sent { kDone, kMoved, kGone, kUnknown };
  Result<LockOutcome> change_key(File& file, const Edit& edit, Refusal refusal);
  Result<void> make_current(File& file, bool in_doubt = false);  // kRetry: there is no key
  Result<Sent> send(File& file, const AdvisoryLocks* next);      // null: deletes the key
  Result<bool> read_key(File& file);  // false: there is none; true also where the list has moved
  Result<bool> take_answer(File& file, const meta::TxnReply& reply);
  Result<void> adopt(File& file, const meta::KeyValue& kv);
  // Writes the key unless it has changed, and reads it again. Nothing can arrive late.
  Result<void> swap_key(File& file, const AdvisoryLocks& next);
  // in_doubt: what we have there, if anything, is not known.
  Result<void> gone(File& file, bool in_doubt = false);
  // advisory_follow.cc
  void follow_in_background(File& file);
  void follow(File& file);
  void on_watch(File& file, const meta::WatchBatch& batch);
  bool waits_here(const File& file) const;
  bool others_in(const AdvisoryLocks& list) const;
  bool awaits_fenced_holder(const File& file);
  void come_home(File& file);
  void make_local(File& file);
  // advisory_snapshot.cc
  Result<void> create_empty_key(const File& file);
  void delete_empty_key(File& file);
  // advisory_master.cc
  bool wants_master(const File& file, const LockOp& op) const;
  bool may_delegate(const File& file);
  Result<void> delegate(File& file);
  Result<LockOutcome> apply_as_master(File& file, const LockOp* op);  // kRetry: the list was stored
  LockOutcome serve(File& file, const LockOp& op);
  void note_served_change(File& file, const AdvisoryLocks& before, const NodeName& requester);
  void notify(const File& file, const peer::PeerId& client, meta::LockCall::Kind kind);
  meta::LockReply on_apply(const peer::Request& request, const meta::LockCall& call);
  meta::LockReply on_call(const peer::Request& request);
  bool has_ended_entries(const File& file) const;
  bool maintain();
  void maintain(File& file);
  void store(File& file);
  void delete_served_key(File& file);
  void store_served(const std::function<bool(const File&)>& which);
  void settle(File& file);
  // advisory_client.cc
  Result<void> reach_master(File& file, const LockOp* op);
  Result<void> attach(File& file, const meta::Delegation& delegation);
  Result<void> take_from_tenure(File& file, const meta::TenureId& tenure);
  Result<LockOutcome> apply_as_client(File& file, const LockOp* op);  // kRetry: look at the mode
  void begin_release(File& file, const LockOp& release);
  void on_notice(const peer::PeerId& master, const meta::LockCall& call);
  Result<void> store_tenure(const meta::TenureId& tenure);
  Result<void> store_own_entries(File& file, const meta::TenureId& tenure);
  void drop_idle_clients();

  const Deps d_;
  std::map<Ino, std::unique_ptr<File>> files_;
  std::deque<Ino> idle_;  // in memory, lately without locks
  LocalLocks local_{d_.memory};
  std::set<Ino> unwitnessed_;
  bool witness_timer_ = false;
  StepNo witnesses_erased_;
  std::uint64_t serial_ = 0;
  std::map<NodeName, std::pair<Epoch, Time>> fenced_since_;  // when its entries were first seen
  LockActivity activity_;
  Tenures tenures_;
  std::set<Ino> served_;        // the files in kMaster
  std::size_t delegating_ = 0;  // lists on their way there
  rt::Condition delegations_ended_;
  StepNo last_store_;  // of a served list
  Time last_served_{}, clients_dropped_{};
  bool stopping_ = false;
};

}  // namespace etcfs::fs
