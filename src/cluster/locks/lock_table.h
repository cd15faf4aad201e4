// The in-memory table of the family locks that this node holds or works on. It does no I/O.
#pragma once

#include <boost/intrusive/list.hpp>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <unordered_map>
#include <vector>

#include "cluster/locks/handoff_policy.h"
#include "cluster/locks/loan_state.h"
#include "cluster/locks/lock_state.h"
#include "rt/rt.h"

namespace etcfs::cluster::locks {

// The local operations that wait for one family.
class WaitQueue {
 public:
  // Queued during its lifetime. It stays satisfied even if the lock is lost before its fiber runs.
  class Waiter {
   public:
    Waiter(WaitQueue& queue, LockNeed need, Time since = {});
    ~Waiter();
    Waiter(const Waiter&) = delete;
    Waiter& operator=(const Waiter&) = delete;
    bool satisfied() const { return satisfied_; }
    bool rerouted() const { return rerouted_; }

   private:
    friend class WaitQueue;
    WaitQueue& queue_;
    const LockNeed need_;
    const Time since_;
    bool satisfied_ = false, rerouted_ = false;
    std::optional<Serial> first_query_;  // the first one that was sent during this wait
  };

  bool empty() const { return waiters_.empty(); }
  bool all_satisfied() const;
  // What unsatisfied waiters need beyond `held`, except those that need an `unavailable` file.
  LockModes needed_beyond(const LockModes& held, const FileModes& unavailable = {}) const;
  LockModes needed() const { return sum_of(&LockNeed::modes); }  // by unsatisfied waiters, in all
  // The same as needed_beyond(), for those whose missing part is `available`.
  LockModes available_beyond(const LockModes& held,
                             const std::function<bool(const LockModes&)>& available) const;
  Nanos longest_wait() const;  // of an unsatisfied waiter
  // Whether a waiter has been satisfied with this file and has yet to run.
  bool is_about_to_use(std::uint32_t index) const;
  LockModes hints() const { return sum_of(&LockNeed::hint); }
  LockModes expected() const { return sum_of(&LockNeed::expected); }

  // Satisfies the waiters that `usable` covers and notifies progress().
  void satisfy(const LockModes& usable);
  rt::Condition& progress() { return progress_; }

  void reroute();  // ends the waits that allow it

  // A request is about to be sent. Returns true if it can be a query, which all waiters must allow.
  bool begin_query(Serial serial);
  // Satisfies the waiters that are older than this query. Returns false if there are none.
  bool answer(Serial serial, const std::string& answer);

 private:
  LockModes sum_of(LockModes LockNeed::*part) const;

  std::vector<Waiter*> waiters_;
  rt::Condition progress_;
};

// One row of the table. Only LockTable changes what is held.
class FamilyLock {
 public:
  // The exclusive right to change this node's keys of a pinned family.
  class Change {
   public:
    Change(FamilyLock& lock, RecordState state);
    ~Change();
    Change(const Change&) = delete;
    Change& operator=(const Change&) = delete;

   private:
    FamilyLock& lock_;
  };

  explicit FamilyLock(Family family) : family_(family) {}

  Family family() const { return family_; }
  const LockModes& held() const { return held_; }
  // What operations may use: held() without the part that a release has closed.
  const LockModes& usable() const { return release_ && release_->closed ? release_->keep : held_; }
  const LockRelease* release() const { return release_.get(); }  // null if there is none
  void begin_release(const LockModes& keep, bool single_files = false) {
    ETCFS_ASSERT(record_state_.is(RecordState::kReleasing) && held_.covers(keep));
    release_ = std::make_unique<LockRelease>(held_, keep, single_files);
  }
  void close() {
    ETCFS_ASSERT(release_ && !release_->closed);
    release_->closed = true;
  }
  void withhold(const FileModes& files);  // see LockService

  // At most one of these exists. Each ends with the next release that changes the record.
  Lending* lending() const { return lending_.get(); }
  Borrowing* borrowing() const { return borrowing_.get(); }
  bool has_loans() const { return lending_ || borrowing_; }
  Lending& begin_lending();
  void end_lending() { lending_.reset(); }  // all files have come back
  // What a peer's request can conflict with. With loans that is more than held().
  LockModes claimed() const { return has_loans() ? whole_family() : held_; }

  // A revision at which no peer held or requested the family; 0 if none is known.
  Revision uncontended_at() const { return uncontended_at_; }

  bool can_begin(RecordState change) const { return record_state_.can_enter(change); }
  bool has_uncommitted_steps() const { return uncommitted_steps_ > 0; }
  StateMachine<AcquisitionState>& acquisition() { return acquisition_; }
  StateMachine<RevocationState>& revocation() { return revocation_; }
  StateMachine<EvictionState>& eviction() { return eviction_; }

  OwnRecords& records() { return records_; }
  InPlaceMarks& marks() { return marks_; }
  Turn& turn() { return turn_; }
  const Holding& directory_holding() const { return directory_holding_; }

  bool pinned() const { return activity_ != nullptr; }
  bool requesting() const { return pinned() && activity_->request.pending(); }
  // True for a grant that this process has neither accepted nor is waiting for.
  bool is_stray(const RecordId& own) const;
  // Wakes the fibers that wait on changed(), if there are any.
  void notify();
  void satisfy_waiters();

  // These exist only while the family is pinned, which keeps idle rows small.
  WaitQueue& waiters() { return activity().waiters; }
  const WaitQueue& waiters() const { return activity_->waiters; }
  OwnRequest& request() { return activity().request; }
  rt::Condition& changed() { return activity().changed; }

 private:
  friend class LockTable;

  struct Activity {
    std::size_t pins = 0;
    WaitQueue waiters;
    OwnRequest request;
    rt::Condition changed;
  };
  Activity& activity() {
    ETCFS_ASSERT(pinned());
    return *activity_;
  }
  bool vacant() const { return claimed().none() && !pinned() && !has_uncommitted_steps(); }

  const Family family_;
  LockModes held_;
  std::unique_ptr<LockRelease> release_;
  std::unique_ptr<Lending> lending_;
  std::unique_ptr<Borrowing> borrowing_;
  Turn turn_;
  Holding directory_holding_;
  Time lru_touched_{};
  StateMachine<RecordState> record_state_;
  StateMachine<AcquisitionState> acquisition_;
  StateMachine<RevocationState> revocation_;
  StateMachine<EvictionState> eviction_;
  std::uint32_t uncommitted_steps_ = 0;
  Revision uncontended_at_;
  OwnRecords records_;
  InPlaceMarks marks_;
  std::unique_ptr<Activity> activity_;
  boost::intrusive::list_member_hook<> lru_hook_;
};

// The result of an acquisition, which is already stored in etcd.
struct Acquired {
  LockModes modes;  // all that is held now
  GrantData data;
  Nanos latency{};
  Revision uncontended_at;
  Turn::Phase phase = Turn::Phase::kAwaited;
  bool inherited_loans = false;  // a previous process has borrowed the files
};
using OnAcquired = std::function<void(FamilyLock&, Acquired)>;

class LockTable {
 public:
  // Creates the row if needed and keeps it alive. A fiber needs one to use a row across a wait.
  class Pin {
   public:
    Pin(LockTable& table, Family family);
    Pin(const Pin& other) : Pin(other.table_, other->family()) {}
    ~Pin();
    Pin& operator=(const Pin&) = delete;
    FamilyLock& operator*() const { return lock_; }
    FamilyLock* operator->() const { return &lock_; }

   private:
    LockTable& table_;
    FamilyLock& lock_;
  };

  // `none_held` is notified whenever the last held lock is released.
  explicit LockTable(rt::Condition& none_held) : none_held_(none_held) {}

  FamilyLock* find(Family family) {
    const auto it = rows_.find(family);
    return it == rows_.end() ? nullptr : &it->second;
  }
  FamilyLock* find_held(Family family) {
    FamilyLock* lock = find(family);
    return lock && !lock->held().none() ? lock : nullptr;
  }
  // True if nothing of the family is held and nothing is in progress.
  bool vacant(Family family) const;
  std::size_t held_count() const { return lru_.size(); }
  // The pointers in these lists are valid until the caller blocks or removes a row.
  std::vector<FamilyLock*> least_recently_used(std::size_t limit);
  std::vector<FamilyLock*> pinned_locks();
  static std::vector<FamilyLock*> by_family(std::vector<FamilyLock*> locks);

  // The ways in which the held modes change.
  void acquire(FamilyLock& lock, const Acquired& acquired);
  std::unique_ptr<LockRelease> release(FamilyLock& lock);  // which must have been closed
  FamilyLock& adopt(Family family);
  void abandon(FamilyLock& lock);
  Borrowing& begin_borrowing(FamilyLock& lock);

  // Bracket each step of the commit stream that changes the main record.
  void step_appended(FamilyLock& lock);
  void step_committed(Family family);

  void note_served(FamilyLock& lock, Time now) {
    lock.turn_.note_served(now);
    ++lock.directory_holding_.served;
    if (now - lock.lru_touched_ > kLruResolution) touch(lock);
  }
  // Invalidates `lock` unless it is held, pinned, reserved, queued or committing.
  void remove_if_unused(FamilyLock& lock);
  // Wakes every fiber that waits for any family.
  void notify_all();

 private:
  static constexpr Nanos kLruResolution = 1s;
  using LruHook = boost::intrusive::member_hook<FamilyLock, boost::intrusive::list_member_hook<>,
                                                &FamilyLock::lru_hook_>;

  FamilyLock& row(Family family);
  void set_held(FamilyLock& lock, const LockModes& modes);
  void touch(FamilyLock& lock);

  rt::Condition& none_held_;
  std::unordered_map<Family, FamilyLock> rows_;
  boost::intrusive::list<FamilyLock, LruHook> lru_;  // the held rows; destroyed before them
};

}  // namespace etcfs::cluster::locks
