// The distributed lock manager for families: docs/architecture/family-locks.md. This class connects
// the parts in cluster/locks/, which docs/architecture/lock-service.md describes.
#pragma once

#include <memory>
#include <span>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "cluster/loan_client.h"
#include "cluster/lock_client.h"
#include "cluster/lock_modes.h"
#include "cluster/membership.h"
#include "cluster/sharing/sharing.h"
#include "meta/commit_stream.h"
#include "meta/guard.h"
#include "meta/kv.h"

namespace etcfs::cluster {

namespace locks {
struct Acquired;
class Acquirer;
class Borrower;
class Evictor;
class FamilyLock;
class Holders;
class InheritedLoans;
class Lender;
class Lifecycle;
class LoanSteps;
class LockStore;
class LockTable;
class Prefetcher;
class RecordWriter;
class Recovery;
class Releaser;
class RequestMirror;
class Revoker;
class StaleRecords;
class Sweeper;
}  // namespace locks

class LockService {
 public:
  using Options = LockOptions;
  using Counters = LockCounters;

  // Delays the revocation of held families while an operation waits for something else.
  // `setbacks` counts how often that operation has lost a lock before it could use it.
  class Reservation {
   public:
    explicit Reservation(LockService& service, unsigned setbacks = 0)
        : service_(service), setbacks_(setbacks) {}
    ~Reservation();
    Reservation(const Reservation&) = delete;
    // Both do nothing if the family is not held.
    void add(Family family);
    void add_load(Family family);

   private:
    LockService& service_;
    const unsigned setbacks_;
    std::vector<locks::FamilyLock*> operations_, loads_;
  };

  LockService(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
              meta::CommitStream& stream, Membership& membership, const GrantLoader& loader,
              Options options);
  ~LockService();  // without stop(), this behaves like a crash

  // Call this once, before start() and before any lock is acquired or adopted.
  void set_client(LockClient& client);
  // Optionally follows it. Files are then lent and borrowed whenever the client says so.
  void set_loan_client(LoanClient& client);
  // After a restart, and before start().
  void inherit_loans(std::span<const JournaledLoan> loans);
  Result<void> start();  // watches the requests; blocks
  void stop();           // refuses new acquisitions and ends the fibers; blocks
  // After a restart: the previous process's state is back in memory, so its locks may be released.
  void restored();

  // What this node holds, without the part that is being released. Cheap; never blocks.
  const LockModes& usable(Family family) const;
  // Blocks until each need has been usable at some moment since the call, or a sole need has its
  // LockNeed::answer. The caller must check usable() again. Families are acquired in increasing
  // order. Concurrent calls share transactions. Errors: kFenced, kShutdown, kTimeout, kRerouted.
  Result<void> acquire(std::span<const LockNeed> needs, unsigned setbacks = 0);
  // The operations that allow it stop waiting for the family, because they have a faster way.
  void reroute_waiters(Family family);
  // Acquires those of `families` that no node holds or requests, many per transaction. Blocks.
  Result<void> acquire_ahead(std::span<const Family> families, const LockModes& modes);

  // Extends the turn to SharingTuning::longest_turn, which each setback doubles.
  std::unique_ptr<Reservation> reserve(std::span<const Family> families, unsigned setbacks = 0);
  // The same for loading a whole directory. The limit doubles after each interrupted load.
  std::unique_ptr<Reservation> reserve_to_load(Family family);
  // An operation has run under the lock.
  void note_served(Family family);
  // The operation for which the lock was acquired waits for another family, so peers may go first.
  void note_unserved(Family family);
  // True if a peer requests the family or has just had it from this node twice. Kernel caching then
  // only slows the next handoff. One handoff does not count: nodes often start their work by making
  // their own directories in a common one.
  bool contended(Family family) const;
  // The same for cached names. Only the loss of the directory counts, and a node that reads much
  // between rare losses is exempt.
  bool names_contended(Family family) const;
  // True if a local operation waits for a part of the family.
  bool awaited(Family family) const;
  Nanos longest_wait(Family family) const;  // of such an operation, so far
  Sharing& sharing() { return sharing_; }

  // For mkdir: holds the new family exclusively and adds its record to the step.
  void adopt(meta::Step& step, Family family);
  // For rmdir: forgets an empty, exclusively held family and deletes its record in the step.
  void abandon(meta::Step& step, Family family);
  // Records that these exclusively held files will be overwritten in place. Blocks for a commit
  // unless they are already marked. After an error they must not be overwritten.
  Result<void> mark_in_place(std::span<const Ino> files);
  // Removes the marks in the chosen families, whose writes in place must be durable. Blocks.
  Result<void> remove_marks(const std::function<bool(Family)>& chosen);

  // Handles another node's message about loans. Blocks.
  meta::LoanReply on_loan_request(const peer::PeerId& from, const meta::LoanRequest& request);
  // True if the usable files of the family are on loan from another node.
  bool borrows(Family family) const;
  bool is_lent_exclusively(Ino file, const peer::PeerId& borrower) const;

  // Null unless the family is being released. A release that a fence interrupts never ends.
  const LockRelease* release_of(Family family) const;
  // For LockClient::prepare_release(): from now on only what the release keeps is usable.
  void close(Family family);
  // Also for prepare_release(): these files wait for a stalled device. Unless the node has nothing
  // else of the family, the release keeps them. A loan then fails. After any other release, the
  // node gives up all the rest, and then begins again.
  void withhold(Family family, const FileModes& files);
  // Releases all of the family, even if it is in use. Blocks until that is in the commit stream. False
  // if the node cannot release anything now.
  bool release_now(Family family);
  // Releases those of `families` that are idle, in the background.
  void release_idle(std::span<const Family> families);
  // Releases every lock. Blocks until that has committed.
  void release_all();

  const Counters& counters() const { return counters_; }
  std::size_t held_families() const;

 private:
  std::unique_ptr<locks::RequestMirror> make_request_mirror();
  void install(locks::FamilyLock& lock, locks::Acquired acquired);
  void run_audits();

  meta::CommitStream& stream_;
  Membership& membership_;
  const Options options_;
  Counters counters_;
  Sharing sharing_{options_.sharing};
  LockClient* client_ = nullptr;
  LoanClient* loan_client_ = nullptr;

  // Each part refers only to earlier ones. Calls in the other direction are callbacks.
  std::unique_ptr<locks::Holders> holders_;
  std::unique_ptr<locks::Lifecycle> lifecycle_;
  std::unique_ptr<locks::LockTable> table_;
  std::unique_ptr<locks::LockStore> store_;
  std::unique_ptr<locks::RequestMirror> requests_;
  std::unique_ptr<locks::RecordWriter> writer_;
  std::unique_ptr<locks::InheritedLoans> inherited_loans_;
  // set_client() and set_loan_client() create the rest.
  std::unique_ptr<locks::StaleRecords> stale_;
  std::unique_ptr<locks::Sweeper> sweeper_;
  std::unique_ptr<locks::Releaser> releaser_;
  std::unique_ptr<locks::Revoker> revoker_;
  std::unique_ptr<locks::Evictor> evictor_;
  std::unique_ptr<locks::LoanSteps> loan_steps_;
  std::unique_ptr<locks::Lender> lender_;
  std::unique_ptr<locks::Borrower> borrower_;
  std::unique_ptr<locks::Acquirer> acquirer_;
  std::unique_ptr<locks::Prefetcher> prefetcher_;
  std::unique_ptr<locks::Recovery> recovery_;
};

}  // namespace etcfs::cluster
