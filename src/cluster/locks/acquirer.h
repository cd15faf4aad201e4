// Acquiring locks for local operations (docs/architecture/family-locks.md, "Acquiring").
#pragma once

#include <optional>
#include <set>
#include <unordered_map>

#include "cluster/locks/borrower.h"
#include "cluster/locks/lender.h"
#include "cluster/locks/mirrors.h"
#include "cluster/locks/record_writer.h"
#include "cluster/locks/stale_records.h"
#include "cluster/sharing/sharing.h"

namespace etcfs::cluster::locks {

// The acquisition protocol for one family, one attempt at a time. After an unknown outcome it
// assumes nothing: it reads the family again and decides from what it finds.
class Acquisition {
 public:
  struct Deps {
    LockStore& store;
    RecordWriter& writer;
    const RequestMirror& requests;
    const Sharing& sharing;
    const StaleRecords& stale;
    const Holders& holders;
    const LockOptions& options;
    LockCounters& counters;
    OnAcquired on_acquired;
    const InheritedLoans& inherited_loans;
  };
  enum class Outcome {
    kAcquired,
    kRetry,   // at once
    kWait,    // until the family changes, or until refresh_at()
    kFailed,  // retry after a pause
  };

  // `lock` must stay pinned.
  Acquisition(const Deps& deps, FamilyLock& lock) : d_(deps), lock_(lock) {}

  // Makes one attempt to add `needed` to the lock, which must be in RecordState::kStable. Blocks.
  Outcome attempt(const LockModes& needed);
  Time refresh_at() const { return refresh_at_; }

  void apply(const RequestChange& change);
  void invalidate_view() { view_valid_ = false; }

 private:
  // The modes in which to take whatever else is free.
  struct Extra {
    LockMode names, files;
  };

  const FamilyView& view() const { return mirror_.view(); }
  void expire_view();
  Outcome observe(LockStore::Reply& reply);
  Outcome read_view();
  Outcome decide(LockModes needed, Extra extra);
  bool is_stalled() const { return lock_.waiters().longest_wait() >= d_.options.stall; }
  LockModes free_part(const FileModes& blocked) const;

  bool probably_uncontended() const;
  LockStore::Claim claim_for(const LockModes& target) const;
  Outcome claim_optimistically(const LockModes& needed, Extra extra);
  Outcome claim_from_view(const LockModes& target, bool keeps_request = false);
  Outcome finish_claim(const LockModes& target, LockStore::Reply reply, bool uncontended,
                       bool keeps_request = false);

  Outcome send_request(const LockModes& needed, Revision basis = {});
  Outcome wait_in_queue(const Admission& admission, const LockModes& needed);
  bool accept_grants(const LockModes& loaded, LockStore::Reply read);
  bool accept_answer();
  LockModes inherited_modes() const;
  Outcome adopt(const LockModes& inherited);
  bool own_records_match() const;

  const Deps& d_;
  FamilyLock& lock_;

  FamilyMirror mirror_;
  bool view_valid_ = false;
  bool held_in_view_ = false;  // this process held a part of the lock when the view was read
  Time refresh_at_{};
  Nanos refresh_interval_{};

  bool waited_ = false;
  std::optional<Time> watch_from_;  // until then, a guarded grant may make a watch unnecessary
  std::optional<QueuePosition> behind_;
  Time behind_since_{};
  std::set<QueuePosition> skipped_;
};

// Queues the operations that need more than is usable. One fiber per family runs an Acquisition
// for all of them, and withdraws the request when none is left.
class Acquirer {
 public:
  Acquirer(LockTable& table, Lifecycle& lifecycle, const Membership& membership,
           Acquisition::Deps deps)
      : table_(table), lifecycle_(lifecycle), membership_(membership), d_(std::move(deps)) {}

  // Blocks until the need has been usable at some moment. Errors: kFenced, kShutdown, kTimeout.
  Result<void> acquire(const LockNeed& need);

  // From now on the files of a served family are borrowed, and lent ones recalled.
  void set_loans(Lender& lender, Borrower& borrower) {
    lender_ = &lender;
    borrower_ = &borrower;
  }

  // The events of RequestMirror::Listener.
  void on_own_request_deleted(Family family, Revision at);
  void on_request_changed(const RequestChange& change);
  void on_requests_reloaded(Revision at);

 private:
  void start(FamilyLock& lock);
  void run(FamilyLock& lock);
  void serve_waiters(FamilyLock& lock);
  bool use_loans(FamilyLock& lock, const LockModes& needed, Time& borrow_until);
  void withdraw_request(FamilyLock& lock);

  LockTable& table_;
  Lifecycle& lifecycle_;
  const Membership& membership_;
  const Acquisition::Deps d_;
  Lender* lender_ = nullptr;
  Borrower* borrower_ = nullptr;
  std::unordered_map<Family, Acquisition> running_;
};

}  // namespace etcfs::cluster::locks
