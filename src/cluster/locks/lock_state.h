// The parts of one family's lock state. docs/architecture/lock-service.md has the diagrams.
#pragma once

#include <algorithm>
#include <utility>
#include <vector>

#include "base/assert.h"
#include "cluster/locks/family_view.h"

namespace etcfs::cluster::locks {

// The change of this node's keys that is in flight.
enum class RecordState : std::uint8_t {
  kStable,
  kAcquiring,    // a transaction that may store the record or a request
  kWithdrawing,  // a transaction that deletes the request
  kRepairing,    // the stored records are being compared with memory
  kReleasing,    // the client is preparing a release
  kCommitting,   // only steps of the commit stream are in flight
};

// A direct transaction could overtake the commit stream, so it starts only in kStable. A release is
// itself a step and may follow other steps.
constexpr bool allowed(RecordState from, RecordState to) {
  using enum RecordState;
  if (from == kStable) return to != kStable;
  if (from == kCommitting) return to == kStable || to == kReleasing;
  return to == kStable || to == kCommitting;
}

// The fiber that acquires the lock for local operations.
enum class AcquisitionState : std::uint8_t {
  kNone,
  kRunning,
  kFinishing,  // no operation waits any more; a remaining request is being withdrawn
};

constexpr bool allowed(AcquisitionState from, AcquisitionState to) {
  using enum AcquisitionState;
  return to == (from == kNone ? kRunning : from == kRunning ? kFinishing : kNone);
}

// The fiber that releases the lock to peers.
enum class RevocationState : std::uint8_t {
  kNone,
  kPending,     // a peer waits for the end of this node's turn
  kHandingOff,  // until the release has committed
};

constexpr bool allowed(RevocationState from, RevocationState to) {
  using enum RevocationState;
  return from == kPending ? to != kPending : to == kPending;
}

// The release of a lock that no peer has requested.
enum class EvictionState : std::uint8_t { kNone, kQueued };

constexpr bool allowed(EvictionState from, EvictionState to) { return from != to; }

// Starts in the first state and aborts on a transition that allowed() rejects.
template <class State>
class StateMachine {
 public:
  bool is(State state) const { return state_ == state; }
  bool can_enter(State state) const { return allowed(state_, state); }
  void enter(State state) {
    ETCFS_ASSERT(can_enter(state));
    state_ = state;
  }

 private:
  State state_{};
};

// This node's request for a family.
class OwnRequest {
 public:
  enum class State : std::uint8_t {
    kNone,
    kPending,  // the key is stored, or may be
    kDeleted,  // the key is gone, but an earlier version of it may have been granted
  };
  // What to read together with the next view, in the hope that it shows a grant.
  struct ExpectedGrant {
    LockModes modes;
    Revision not_before;  // the read may be served at this revision or later; 0: the newest
  };

  State state() const { return state_; }
  bool pending() const { return state_ == State::kPending; }
  // True if a grant with this serial number would be accepted.
  bool awaits(Serial serial) const { return std::count(open_.begin(), open_.end(), serial) > 0; }
  const std::vector<Serial>& awaited() const { return open_; }  // oldest first
  // A view older than this revision misses the outcome of the request.
  Revision deleted_at() const { return deleted_at_; }

  // Call this before the request is sent. It replaces an earlier one, which may still be granted.
  void issue(const Request& request) {
    state_ = State::kPending;
    modes_ = request.modes;
    open_.push_back(request.serial);
  }
  // The watch has reported the key's deletion, which usually means a grant. The event may concern
  // an earlier version of the request, so only a read changes the state.
  void note_deletion(Revision at) {
    ETCFS_ASSERT(pending());
    deleted_at_ = std::max(deleted_at_, at);
    expected_ = {modes_, deleted_at_};
  }
  // Each grant is accepted at most once. `still_stored` says whether the key exists.
  void accept(const std::vector<Serial>& grants, bool still_stored) {
    for (Serial serial : grants) {
      ETCFS_ASSERT(awaits(serial));
      std::erase(open_, serial);
    }
    state_ = still_stored ? State::kPending : open_.empty() ? State::kNone : State::kDeleted;
  }
  // No grant is accepted any more.
  void close() {
    state_ = State::kNone;
    open_.clear();
  }

  void expect(const LockModes& modes) { expected_.modes = modes; }
  ExpectedGrant take_expected() { return std::exchange(expected_, {}); }

 private:
  State state_ = State::kNone;
  LockModes modes_;
  std::vector<Serial> open_;
  Revision deleted_at_;
  ExpectedGrant expected_;
};

// What etcd should have under this node's name once all changes have committed: the main record
// and the accepted grants. Their union is the held lock.
class OwnRecords {
 public:
  const LockModes& main() const { return main_; }
  const std::vector<Serial>& grants() const { return grants_; }
  bool has_grant(Serial serial) const {
    return std::count(grants_.begin(), grants_.end(), serial) > 0;
  }

  void add_grants(const std::vector<Serial>& serials) {
    grants_.insert(grants_.end(), serials.begin(), serials.end());
  }
  // Every write of the main record also deletes the grants.
  void replace(const LockModes& modes) {
    main_ = modes;
    grants_.clear();
  }

 private:
  LockModes main_;
  std::vector<Serial> grants_;
};

// The exclusively held files that this node may overwrite in place (docs/architecture/fencing.md).
class InPlaceMarks {
 public:
  const FileModes& files() const { return files_; }
  // The step that has to commit before a marked file is overwritten.
  StepNo step() const { return step_; }
  void set_step(StepNo step) { step_ = step; }

  // Both return true if files() has changed and must be stored.
  bool add(std::uint32_t index, const FileModes& held) {
    if (files_.at(index) == LockMode::kExclusive) return false;
    if (files_.none()) additions_ = 0;
    files_ = additions_++ < kMaxSingleAdditions
                 ? merge(files_, FileModes::one(index, LockMode::kExclusive))
                 : exclusive_part(held);
    return true;
  }
  bool restrict_to(const FileModes& held) {
    const FileModes before = std::exchange(files_, intersect(files_, exclusive_part(held)));
    return files_ != before;
  }

 private:
  // Each addition costs a commit. The next one marks every exclusively held file, which bounds the
  // cost for a database with thousands of files or with a new journal for each transaction.
  static constexpr std::size_t kMaxSingleAdditions = 8;

  static FileModes exclusive_part(const FileModes& files) {
    return FileModes::combine(files, LockMode::kExclusive,
                              [](LockMode a, LockMode b) { return a == b ? a : LockMode::kNone; });
  }

  FileModes files_;
  std::size_t additions_ = 0;
  StepNo step_;
};

}  // namespace etcfs::cluster::locks
