// Sharing: this node's one history of the families that other nodes use too, and the policy that
// decides from it. It knows no other family, so a node that works alone pays nothing. No member
// blocks.
#pragma once

#include <array>
#include <unordered_map>

#include "cluster/sharing/policy.h"
#include "rt/rt.h"

namespace etcfs::cluster {

class Sharing {
 public:
  explicit Sharing(const SharingTuning& tuning = kShippedTuning) : tuning_(tuning) {}
  Sharing(const Sharing&) = delete;

  const SharingTuning& tuning() const { return tuning_; }
  const SharingPolicy& policy() const { return policy_; }

  // Covers an operation. `other` is the second family of a rename or link, or Family{}.
  class Operation {
   public:
    Operation(Sharing& sharing, Family family, Family other, Use use)
        : sharing_(sharing), families_{family, other}, use_(use), pairs_(other != Family{}) {
      if (!sharing.families_.empty()) begin();
    }
    ~Operation() {
      if (!sharing_.families_.empty()) end();
    }
    Operation(const Operation&) = delete;

   private:
    void begin();
    void end();

    Sharing& sharing_;
    std::array<Family, 2> families_;
    const Use use_;
    const bool pairs_;
    const Time begin_ = rt::now();
    std::array<bool, 2> begun_{};  // the history may start during the operation
  };

  // Another node uses the family, so it has a history for a while. Valid until the caller blocks.
  FamilyHistory& note_shared(Family family) {
    FamilyHistory& history = families_[family];
    history.shared = rt::now();
    return history;
  }
  FamilyHistory* find(Family family) {  // null if there is none
    if (families_.empty()) return nullptr;
    const auto found = families_.find(family);
    return found == families_.end() ? nullptr : &found->second;
  }
  const FamilyHistory* find(Family family) const {
    return const_cast<Sharing*>(this)->find(family);
  }
  void expire();

  // Events, which count only in a family that has a history.
  void note_wait(Family family, Time begin);
  void note_sync(Family family, Time begin);
  void note_advisory_lock(Family family, Time begin);
  void begin_switch(Family family, bool to_served) {  // this one starts a history
    note_shared(family).begin_switch(tuning_, to_served, rt::now());
  }
  void note_foreign_file(Family family) {
    if (FamilyHistory* h = find(family)) h->used_foreign = rt::now();
  }
  void note_foreign_lookup(Ino file);
  void note_directory_granted(Family family);
  void note_directory_released(Family family, std::uint32_t next_index);
  void note_contended_change(Family directory);  // this one starts a history

  // See SharingPolicy.
  bool is_contended(Family family) const {
    const FamilyHistory* h = find(family);
    return h && policy_.is_contended(*h, rt::now());
  }
  bool is_steady(Family family) const {
    const FamilyHistory* h = find(family);
    return h && policy_.is_steady(*h, rt::now());
  }
  bool moves_whole(Family family) const {
    const FamilyHistory* h = find(family);
    return h && policy_.moves_whole(*h, rt::now());
  }
  LockModes widen(Family family, LockMode mode) const {
    const FamilyHistory* h = find(family);
    return h ? policy_.widen(*h, mode, rt::now()) : LockModes{mode, {}};
  }
  void complete(LockNeed& need, const LockModes& usable) const {
    if (const FamilyHistory* h = find(need.family)) policy_.complete(*h, need, usable, rt::now());
  }

  // This node has changed a list of advisory locks that other nodes can use.
  void note_lock_change(Family family) { note_shared(family).note_lock_change(tuning_, rt::now()); }
  bool has_busy_locks(Family family) const {
    const FamilyHistory* h = find(family);
    return h && rt::now() < h->locks_busy_until;
  }
  // A node needs a list of the family in etcd, and not at a master.
  void note_master_failed(Family family) {
    note_shared(family).master.fail(tuning_, 2 * tuning_.first_backoff, rt::now());
  }
  bool avoids_master(Family family) const {
    const FamilyHistory* h = find(family);
    return h && h->master.holds_back(rt::now());
  }

  // A request has found its file deleted. The kernel then looks the path up once more, and that
  // LOOKUP must take the lock, which keeps its file alive.
  void note_stale() { queries_resume_ = rt::now() + 1s; }
  bool may_query() const { return rt::now() >= queries_resume_; }

 private:
  // An empty Family stands for no directory, but is also the rename lock, which has a history.
  FamilyHistory* find_directory(Family family) {
    return family == Family{} ? nullptr : find(family);
  }
  std::array<FamilyHistory*, 2> find_with_partner(Family family);  // either can be null

  const SharingTuning tuning_;
  const SharingPolicy policy_{tuning_};
  std::unordered_map<Family, FamilyHistory> families_;
  Time queries_resume_{};
};

}  // namespace etcfs::cluster
