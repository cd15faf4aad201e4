// The state of LockService, shared by its parts:
//   lock_service.cc   what callers see; waiting for grants
//   lock_acquire.cc   the driver of one family: tries, wants, waiting for others
//   lock_grant.cc     transactions that take a record, and what they load
//   lock_ahead.cc     many families in one transaction
//   lock_release.cc   giving up: asked for, idle, all
//   lock_marks.cc     files that are overwritten in place
//   lock_inherited.cc what a predecessor of this process held
//   lock_janitor.cc   what dead epochs have left
//   lock_wants.cc     the mirror of want/, and the repair of what stands under our name by accident
//
// One change at a time: whoever changes the record of a family holds its slot (Slot). What a
// release put into the commit stream counts as outstanding until it has committed (stream_pending);
// no transaction outside the stream is sent for that family before.
#pragma once

#include <deque>
#include <map>
#include <optional>
#include <unordered_map>
#include <unordered_set>

#include "base/assert.h"
#include "cluster/lock_service.h"
#include "cluster/locks/family_view.h"
#include "cluster/locks/handoff_policy.h"
#include "cluster/locks/lifecycle.h"
#include "cluster/locks/lock_store.h"
#include "cluster/locks/mirrors.h"

namespace etcfs::cluster {

using namespace locks;

struct LockService::Impl {
  struct Waiter {
    LockModes need, hint;
    bool done = false;
  };
  // What goes on in a family; exists while something does.
  struct Work {
    std::size_t refs = 0;
    bool slot = false, driving = false, releasing = false;
    std::vector<Waiter*> waiters;
    rt::Condition wake;     // for the fibers of the service: slot, stream, view, wants
    rt::Condition granted;  // for waiters
    // The driver's.
    FamilyMirror mirror;
    bool view_known = false;
    bool want_meant = false;            // an own want stands, or may
    LockModes want_modes;               // what it asks for
    std::vector<std::uint64_t> issued;  // serials of own wants that may yet be granted
    Revision want_deleted_at;           // by others, as far as we know
    LockModes load_for;                 // a grant is expected: what to read with the next view
    Revision answered_at;               // … which may be of any revision from this one on
    std::set<QueuePosition> passed_over;
    std::optional<QueuePosition> behind;
    Time behind_since{}, recheck_at{};
    Nanos recheck{};
  };
  struct Entry {
    Family family;
    LockModes held, usable;             // as memory means it; usable: less what is being released
    LockModes recorded;                 // the own record; held: that and the grants
    std::vector<std::uint64_t> grants;  // standing beside it, until the next change of the record
    FileModes marks;                    // X: may be overwritten in place; within what is held X
    std::size_t markings = 0;           // steps that have put them, since there were none
    StepNo marked;                      // the last of these
    Revision alone_at;  // at this revision nobody else alive held or wanted; 0: not known
    Turn turn;
    SpreadDetector spread;
    Time lru_at{};
    bool queued = false;  // in release_queue
    std::uint32_t stream_pending = 0;
    std::unique_ptr<Work> work;
    Entry *lru_prev = nullptr, *lru_next = nullptr;
  };
  // Keeps an entry and its work in being.
  class Ref {
   public:
    Ref(Impl& s, Family family) : s_(s), e_(s.entry(family)) {
      if (!e_.work) e_.work = std::make_unique<Work>();
      ++e_.work->refs;
    }
    ~Ref() {
      --e_.work->refs;
      s_.maybe_drop(e_);
    }
    Ref(const Ref&) = delete;
    Entry& entry() { return e_; }
    Work& work() { return *e_.work; }

   private:
    Impl& s_;
    Entry& e_;
  };
  class Slot {
   public:
    explicit Slot(Work& w) : w_(w) {
      ETCFS_ASSERT(!w_.slot);
      w_.slot = true;
    }
    ~Slot() {
      w_.slot = false;
      w_.wake.notify_all();
    }
    Slot(const Slot&) = delete;

   private:
    Work& w_;
  };
  enum class Attempt { kGranted, kAgain, kWait, kBackOff };

  Impl(meta::Kv& kv_in, const meta::Keys& keys_in, const meta::Guard& guard_in,
       meta::CommitStream& stream_in, Membership& membership_in, const GrantLoader& loader_in,
       Options options_in)
      : stream(stream_in),
        membership(membership_in),
        options(options_in),
        me{guard_in.node(), guard_in.epoch()},
        holders(me,
                [this](const HolderId& id) { return membership.is_current(id.node, id.epoch); }),
        store(kv_in, keys_in, guard_in, membership, loader_in, options.load_limit,
              [this] { lifecycle.fence(); }),
        last_serial(options_in.generation << 32) {}  // never used twice in an epoch

  Entry& entry(Family family);
  Entry* find(Family family);
  void maybe_drop(Entry& e);
  void wake_all();

  // lock_service.cc
  Result<void> wait_granted(const LockNeed& need);  // blocks
  void settle_waiters(Entry& e);                    // marks those whose need is usable
  void start_driver(Entry& e);

  // lock_acquire.cc; block
  void drive(Ref& ref);  // fiber
  Attempt attempt(Entry& e, Work& w, const LockModes& wish, const LockModes& hint);
  Attempt try_quick(Entry& e, Work& w, const LockModes& target, const LockModes& wish);
  Attempt try_take(Entry& e, Work& w, const LockModes& target);
  Attempt read_view(Entry& e, Work& w);
  bool accept_grants(Entry& e, Work& w, const LockModes& loaded, Revision loaded_at,
                     GrantData contents, Nanos cost);
  Request next_want(Work& w, const LockModes& wish);  // from here on it is meant
  Attempt put_want(Entry& e, Work& w, const LockModes& wish);
  Attempt wait_turn(Entry& e, Work& w, const Admission& verdict, const LockModes& wish);
  void open_watch(Entry& e, Work& w);
  bool take_view(Work& w, LockStore::Reply& reply);
  void drop_want(Entry& e, Work& w);
  bool as_meant(const Entry& e, const Work& w) const;

  // lock_marks.cc
  struct LateWrites {
    FileModes files;  // X
    Time until = Time::max();
  };
  void trim_marks(meta::Step& step, Entry& e, const LockModes& keep);
  LateWrites late_writes(const FamilyView& view) const;
  LockModes wish_besides(const Entry& e, const Work& w, const FileModes& late) const;
  static LockModes without(LockModes target, const FileModes& late);

  // lock_grant.cc
  LockStore::Claim claim_for(const Entry& e, const Work* w, const LockModes& target) const;
  void record_taken(Entry& e, const LockModes& target);
  void granted(Entry& e, const LockModes& target, GrantData contents, Nanos cost, bool expected);

  // lock_release.cc
  void check_asked(Family family);
  LockModes keep_now(const Entry& e);
  void give_up(Ref& ref);                                                   // fiber
  std::optional<StepNo> release(Entry& e, Work& w, const LockModes& keep);  // blocks
  LockModes choose_keep(Entry& e, const LockModes& asked, const LockModes& most);
  void stream_done(Family family);
  void queue_release(Entry& e);
  void release_one(Family family);  // blocks
  void release_worker();            // fiber
  void enforce_budget();
  void release_all();  // blocks
  void set_held(Entry& e, const LockModes& modes);
  void rewrite_record(Entry& e, const LockModes& all, std::vector<std::string> strays = {});
  void change_record(meta::Step& step, Entry& e, const LockModes& keep);
  void pass_on(meta::Step& step, Entry& e, Work& w, const LockModes& before, const LockModes& keep);

  // lock_ahead.cc; blocks
  Result<void> acquire_ahead(std::span<const Family> families, const LockModes& modes);
  struct Ahead;  // one family of a batch
  Result<std::size_t> ahead_once(std::span<const Family> families, const LockModes& modes);

  // lock_wants.cc
  RequestMirror::Listener listener();
  void audit_loop();
  void audit_own_wants();         // block
  void audit_own_lock(Entry& e);  // the caller has the slot

  // lock_inherited.cc
  LockModes inherited(const Entry& e, const Work& w) const;  // stands, as far as the view shows
  void start_taking_over(Family family);
  void take_over(Family family);  // fiber
  void want_answered(Entry& e, Revision at);

  // lock_janitor.cc
  void janitor_loop();  // fiber
  bool sweep();         // block
  bool remove_void(std::vector<std::string> keys_void);

  // least recently used order of held entries
  void lru_remove(Entry& e);
  void lru_touch(Entry& e);

  // set once
  meta::CommitStream& stream;
  Membership& membership;
  const Options options;
  const HolderId me;
  const Holders holders;
  LockClient* client = nullptr;
  Lifecycle lifecycle{options.generation != 0, [this] { wake_all(); }};
  LockStore store;

  std::unordered_map<Family, Entry> entries;
  std::size_t held_count = 0;
  Entry *lru_first = nullptr, *lru_last = nullptr;  // first: the idlest
  bool sweep_due = true;          // an epoch was raised since the janitor's last pass
  Time marks_over = Time::max();  // then some marks that it had to leave mean nothing any more
  HandoffHistory history;
  std::deque<Family> release_queue;
  std::size_t release_workers = 0;
  bool releasing_all = false;
  std::size_t ahead_batch = 64;  // families per transaction of acquire_ahead()
  std::unordered_set<Family>
      looked_over;            // nothing inherited stands there, or it is being taken over
  std::uint64_t last_serial;  // of a want
  Counters counters;
  RequestMirror requests{store, lifecycle, holders, listener()};
};

}  // namespace etcfs::cluster
