#include "cluster/locks/acquirer.h"

#include <algorithm>
#include <utility>

namespace etcfs::cluster::locks {
namespace {

using Outcome = Acquisition::Outcome;
using ReplyKind = LockStore::Reply::Kind;

constexpr Nanos kMinRefreshInterval = 50ms, kMaxRefreshInterval = 400ms;
constexpr Nanos kMinBackoff = 10ms, kMaxBackoff = 500ms;
constexpr Nanos kSoftTimeoutPoll = 100ms, kBorrowPatience = 500ms;
// A guard can fail, and a node of release 0.1 makes no guarded grants. The view is therefore read
// early. A watch comes later, because one per family would slow down a batch of requests.
constexpr Nanos kGuardedGrantCheck = 25ms, kGuardedGrantPatience = 100ms;
// These limits keep a claim or a release within one transaction.
constexpr std::size_t kMaxUnmergedGrants = 16, kMaxStaleDeletions = 16;

// Between 0.75 and 1.25 times the duration.
Nanos jittered(Nanos duration) {
  const auto half = static_cast<std::uint64_t>(duration.count() / 2);
  return Nanos(half + rt::Runtime::current().random_below(half + 1)) + duration / 4;
}

// Removes the `blocked` files from `modes`.
LockModes without(LockModes modes, const FileModes& blocked) {
  modes.files = FileModes::combine(modes.files, blocked, [](LockMode mode, LockMode block) {
    return block == LockMode::kNone ? mode : LockMode::kNone;
  });
  return modes;
}

}  // namespace

Outcome Acquisition::attempt(const LockModes& needed) {
  const FamilyLock::Change change(lock_, RecordState::kAcquiring);
  const LockModes useful = merge(needed, lock_.waiters().hints());
  const Extra extra{useful.names, useful.files.strongest()};
  expire_view();
  if (view_valid_) return decide(needed, extra);

  if (lock_.request().state() == OwnRequest::State::kNone) {
    if (probably_uncontended()) return claim_optimistically(needed, extra);
    // A peer almost certainly holds the lock, and the request returns the view as well.
    if (d_.sharing.is_contended(lock_.family()) && d_.store.can_request())
      return send_request(needed);
  }
  const Outcome outcome = read_view();
  return outcome == Outcome::kRetry ? decide(needed, extra) : outcome;
}

// A grant to another reader can free the lock for this node too, without a grant or a watch event.
void Acquisition::apply(const RequestChange& change) {
  mirror_.apply(change);
  const Request* own = d_.requests.own(lock_.family());
  if (!change.request && own && own->modes.names != LockMode::kExclusive && !mirror_.watching())
    invalidate_view();
}

void Acquisition::expire_view() {
  // The record that this process has released since would look like one of its predecessor.
  if (d_.options.generation != 0 && held_in_view_ && lock_.held().none()) invalidate_view();
  if (view_valid_ && rt::now() >= refresh_at_) {
    invalidate_view();
    refresh_interval_ = std::min<Nanos>(refresh_interval_ * 2, kMaxRefreshInterval);
  }
  if (mirror_.watch_lost()) {
    invalidate_view();
    mirror_.close_watch();
  }
}

// Moves the view out of a reply that has claimed nothing.
Outcome Acquisition::observe(LockStore::Reply& reply) {
  if (reply.kind == ReplyKind::kFailed) {
    invalidate_view();
    return Outcome::kFailed;
  }
  mirror_.update(std::move(reply.view), reply.at);
  held_in_view_ = !lock_.held().none();
  view_valid_ = reply.at >= lock_.request().deleted_at();
  refresh_interval_ = std::max(refresh_interval_, kMinRefreshInterval);
  refresh_at_ = rt::now() + jittered(refresh_interval_);
  return Outcome::kRetry;
}

// Also reads what an expected grant covers. No peer changes that data after the grant, so any
// revision from the grant on will do.
Outcome Acquisition::read_view() {
  const OwnRequest::ExpectedGrant expected = lock_.request().take_expected();
  LockModes loaded = merge(lock_.held(), expected.modes);
  if (!expected.modes.none()) loaded = merge(loaded, lock_.waiters().expected());
  LockStore::Reply reply = d_.store.read(lock_.family(), lock_.held(), loaded, expected.not_before);
  if (observe(reply) == Outcome::kFailed) return Outcome::kFailed;
  return accept_grants(loaded, std::move(reply)) ? Outcome::kAcquired : Outcome::kRetry;
}

Outcome Acquisition::decide(LockModes needed, Extra extra) {
  if (const LockModes inherited = inherited_modes(); !inherited.none()) return adopt(inherited);
  if (accept_grants(lock_.held(), {})) return Outcome::kAcquired;
  if (!view_valid_ || accept_answer()) return Outcome::kRetry;

  // An operation that waits for a dead node's writes must not hold up the other operations.
  const StaleRecords::Assessment stale = d_.stale.assess(view().records, rt::now());
  if (!stale.blocked.none()) needed = lock_.waiters().needed_beyond(lock_.held(), stale.blocked);
  if (needed.none()) {
    refresh_at_ = std::min(refresh_at_, stale.next_unblock);
    return Outcome::kWait;
  }

  const Admission admission = admit(view(), d_.holders, lock_.held(), needed, skipped_);
  if (!admission.admitted) {
    const LockModes part = free_part(stale.blocked);
    if (part.none()) return wait_in_queue(admission, needed);
    return claim_from_view(merge(lock_.held(), part), /*keeps_request=*/true);
  }
  const LockModes target = merge(lock_.held(), needed);
  const LockModes wide = widen(view(), d_.holders, target, extra.names, extra.files);
  return claim_from_view(merge(target, without(wide, stale.blocked)));
}

// All operations share one request. If that is stalled, those that need only what is free go ahead.
LockModes Acquisition::free_part(const FileModes& blocked) const {
  // A claim begins a new turn, which must not postpone a release.
  if (!is_stalled() || !lock_.revocation().is(RevocationState::kNone)) return {};
  return lock_.waiters().available_beyond(lock_.held(), [&](const LockModes& needed) {
    return !conflict(needed.files, blocked) &&
           admit(view(), d_.holders, lock_.held(), needed, skipped_).admitted;
  });
}

bool Acquisition::probably_uncontended() const {
  return (lock_.held().none() || lock_.uncontended_at() != Revision{}) &&
         !d_.store.is_suspect(lock_.family()) && !d_.requests.requested_by_peer(lock_.family());
}

LockStore::Claim Acquisition::claim_for(const LockModes& target) const {
  const std::vector<Serial>& grants = lock_.records().grants();
  return {lock_.family(), lock_.held(), target, std::set<Serial>(grants.begin(), grants.end())};
}

// One transaction either acquires the lock or requests it.
Outcome Acquisition::claim_optimistically(const LockModes& needed, Extra extra) {
  const LockModes target = merge(lock_.held(), {extra.names, extra.files});
  const Revision since = lock_.held().none() ? Revision{} : lock_.uncontended_at();
  std::optional<Request> fallback;
  if (d_.store.can_request()) fallback = d_.writer.issue_request(lock_, needed, since);
  return finish_claim(target, d_.store.claim_if_uncontended(claim_for(target), since, fallback),
                      /*uncontended=*/true);
}

Outcome Acquisition::claim_from_view(const LockModes& target, bool keeps_request) {
  LockStore::Claim claim = claim_for(target);
  claim.keeps_request = keeps_request;
  for (const auto& [id, record] : view().records)
    if (id.holder == d_.holders.self() && id.is_grant()) claim.grants.insert(id.serial);
  // The assessment must precede the flush, which does not cover a node that dies during it.
  StaleRecords::Assessment stale = d_.stale.assess(view().records, rt::now());
  if (stale.removable.size() > kMaxStaleDeletions) stale.removable.resize(kMaxStaleDeletions);
  if (stale.needs_flush && !d_.stale.flush()) return Outcome::kFailed;
  return finish_claim(target,
                      d_.store.claim_if_unchanged(claim, mirror_.read_at(), stale.removable),
                      /*uncontended=*/!stale.others_remain && !keeps_request, keeps_request);
}

Outcome Acquisition::finish_claim(const LockModes& target, LockStore::Reply reply, bool uncontended,
                                  bool keeps_request) {
  ++d_.counters.acquire_txns;
  if (reply.kind != ReplyKind::kClaimed) return observe(reply);
  invalidate_view();
  reply.data.requested = waited_;
  if (!keeps_request) lock_.request().close();  // the claim has deleted it, or never stored it
  lock_.records().replace(target);
  d_.on_acquired(lock_, {.modes = target,
                         .data = std::move(reply.data),
                         .latency = reply.latency,
                         .uncontended_at = uncontended ? reply.at : Revision{}});
  return Outcome::kAcquired;
}

Outcome Acquisition::send_request(const LockModes& needed, Revision basis) {
  LockStore::Reply reply =
      d_.store.send_request(lock_.family(), d_.writer.issue_request(lock_, needed, basis));
  return observe(reply);
}

// Before this node waits, no stray record of its own may block a peer, its request must be stored,
// and a watch must be in place to wake it.
Outcome Acquisition::wait_in_queue(const Admission& admission, const LockModes& needed) {
  waited_ = true;
  if (std::exchange(behind_, admission.behind) != admission.behind) behind_since_ = rt::now();
  const Time skip_at = behind_ ? behind_since_ + d_.options.want_patience : Time::max();
  if (rt::now() >= skip_at) {
    skipped_.insert(*std::exchange(behind_, std::nullopt));
    return Outcome::kRetry;
  }
  if (!own_records_match()) {
    d_.writer.repair(lock_);
    invalidate_view();
    return Outcome::kRetry;
  }
  const auto own = view().requests.find(d_.holders.self());
  // A stalled request must not keep other nodes from what no operation waits for any more.
  const bool requested = own != view().requests.end() && own->second.modes.covers(needed) &&
                         (!is_stalled() || needed.covers(own->second.modes));
  if (!requested && d_.store.can_request()) return send_request(needed, mirror_.read_at());
  // A grant deletes the request, which the RequestMirror reports.
  if (!watch_from_ && admission.grant_possible && !admission.grant_expected) {
    watch_from_ = rt::now() + kGuardedGrantPatience;
    refresh_at_ = std::min(refresh_at_, rt::now() + kGuardedGrantCheck);
  }
  const bool hopeful = admission.grant_possible && watch_from_ && rt::now() < *watch_from_;
  if (!mirror_.watching() && !admission.grant_expected && !hopeful) {
    invalidate_view();
    if (!mirror_.watch(d_.store, lock_.family(), lock_.changed()))
      rt::sleep_for(jittered(kMinRefreshInterval));
    return Outcome::kRetry;
  }
  refresh_at_ = std::min(refresh_at_, skip_at);
  return Outcome::kWait;
}

// Accepts the grants in the view if `read`, which has the data for `loaded`, is sufficient for
// them. Otherwise it arranges another read.
bool Acquisition::accept_grants(const LockModes& loaded, LockStore::Reply read) {
  if (!inherited_modes().none()) return false;  // they are claimed together with those records
  const LockModes& held = lock_.held();
  LockModes target = held;
  std::vector<Serial> serials;
  Revision granted_at;
  for (const auto& [id, record] : view().records) {
    if (id.holder != d_.holders.self() || !lock_.request().awaits(id.serial)) continue;
    target = merge(target, record.modes);
    granted_at = std::max(granted_at, record.modified);
    if (!record.note.empty()) read.data.note = record.note;
    serials.push_back(id.serial);
  }
  if (serials.empty()) return false;
  invalidate_view();

  // The grant's watch event can overtake an older read.
  const bool current = loaded == held || granted_at <= read.at;
  // Under contention, files that the releaser has added unasked are not worth another read.
  const bool partial_suffices = d_.sharing.is_contended(lock_.family()) &&
                                loaded.names == target.names && !missing(held, loaded).files.none();
  read.data.partial = !loaded.covers(target);
  if (!current || (read.data.partial && !partial_suffices)) {
    lock_.request().expect(target);
    return false;
  }
  lock_.request().accept(serials, view().requests.contains(d_.holders.self()));
  lock_.records().add_grants(serials);
  if (lock_.records().grants().size() >= kMaxUnmergedGrants) d_.writer.rewrite(lock_, target);
  ++d_.counters.grants;
  read.data.requested = true;
  d_.on_acquired(lock_, {.modes = target, .data = std::move(read.data), .latency = read.latency});
  return true;
}

// An answered query stays stored as a request for nothing, until it is replaced or withdrawn.
bool Acquisition::accept_answer() {
  const auto own = view().requests.find(d_.holders.self());
  return own != view().requests.end() && own->second.is_answered() &&
         lock_.waiters().answer(own->second.serial, own->second.note);
}

// What a previous process of this epoch has left. The kernel may still cache what it covers, so it
// is claimed unchanged before it is used, extended or released.
LockModes Acquisition::inherited_modes() const {
  if (d_.options.generation == 0 || !lock_.held().none()) return {};
  LockModes modes;
  bool inherited = false;
  for (const auto& [id, record] : view().records) {
    if (id.holder != d_.holders.self()) continue;
    modes = merge(modes, record.modes);
    inherited = inherited || !lock_.request().awaits(id.serial);
  }
  return inherited ? modes : LockModes{};
}

// The record of a lender or a borrower covers more than the previous process had.
Outcome Acquisition::adopt(const LockModes& inherited) {
  const Family family = lock_.family();
  const auto main = view().records.find({d_.holders.self(), kMainSerial});
  if (main == view().records.end() || !main->second.borrower) {
    const FileModes lent = d_.inherited_loans.files(family, /*borrowed=*/false);
    return claim_from_view({inherited.names, yield_to(inherited.files, lent)});
  }
  const LockModes borrowed{LockMode::kNone, d_.inherited_loans.files(family, /*borrowed=*/true)};
  LockStore::Reply reply = d_.store.read(family, {}, borrowed, {});
  invalidate_view();
  if (reply.kind == ReplyKind::kFailed) return Outcome::kFailed;
  lock_.records().replace(borrowers_modes());
  reply.data.single_files = true;
  d_.on_acquired(lock_,
                 {.modes = borrowed, .data = std::move(reply.data), .inherited_loans = true});
  return Outcome::kAcquired;
}

bool Acquisition::own_records_match() const {
  LockModes main;
  for (const auto& [id, record] : view().records) {
    if (id.holder != d_.holders.self()) continue;
    if (lock_.is_stray(id)) return false;
    if (id.serial == kMainSerial) main = record.modes;
  }
  return main == lock_.records().main();
}

Result<void> Acquirer::acquire(const LockNeed& need) {
  ETCFS_CHECK(lifecycle_.status());
  if (const FamilyLock* lock = table_.find(need.family); lock && lock->usable().covers(need.modes))
    return {};
  const LockTable::Pin lock(table_, need.family);
  WaitQueue::Waiter waiter(lock->waiters(), need, rt::now());
  start(*lock);
  rt::Condition& progress = lock->waiters().progress();
  const auto done = [&] { return waiter.satisfied() || lifecycle_.ended(); };
  if (need.deadline != Time::max()) {
    if (!progress.wait_until(need.deadline, done)) {
      lock->notify();  // the request is withdrawn unless another operation waits
      return Reason::kTimeout;
    }
  } else if (d_.options.soft == Nanos{0}) {
    progress.wait(done);
  } else {
    const Time begin = rt::now();
    while (!progress.wait_until(rt::now() + kSoftTimeoutPoll, done))
      if (rt::now() - std::max(begin, membership_.deadline()) >= d_.options.soft)
        return Reason::kTimeout;
  }
  if (waiter.rerouted()) return Reason::kRerouted;
  if (waiter.satisfied()) return {};
  return lifecycle_.status();
}

void Acquirer::on_own_request_deleted(Family family, Revision at) {
  FamilyLock* lock = table_.find(family);
  if (!lock || !lock->requesting()) return;
  lock->request().note_deletion(at);
  if (const auto it = running_.find(family); it != running_.end()) it->second.invalidate_view();
  lock->notify();
}

void Acquirer::on_request_changed(const RequestChange& change) {
  if (const auto it = running_.find(change.family); it != running_.end()) it->second.apply(change);
}

void Acquirer::on_requests_reloaded(Revision at) {
  for (const FamilyLock* lock : table_.pinned_locks())
    if (!d_.requests.own(lock->family())) on_own_request_deleted(lock->family(), at);
}

void Acquirer::start(FamilyLock& lock) {
  if (!lock.acquisition().is(AcquisitionState::kNone)) return lock.notify();
  lock.acquisition().enter(AcquisitionState::kRunning);
  lifecycle_.spawn([this, pin = LockTable::Pin(table_, lock.family())] { run(*pin); });
}

void Acquirer::run(FamilyLock& lock) {
  serve_waiters(lock);
  lock.acquisition().enter(AcquisitionState::kFinishing);
  withdraw_request(lock);
  lock.acquisition().enter(AcquisitionState::kNone);
  // Operations may have arrived during the withdrawal.
  if (!lifecycle_.ended() && !lock.waiters().all_satisfied()) start(lock);
}

void Acquirer::serve_waiters(FamilyLock& lock) {
  Acquisition& acquisition = running_.try_emplace(lock.family(), d_, lock).first->second;
  struct Cleanup {  // the watch must not outlive the pin, even if this fiber is killed
    Acquirer& owner;
    Family family;
    ~Cleanup() { owner.running_.erase(family); }
  } cleanup{*this, lock.family()};

  Nanos backoff = kMinBackoff;
  Time borrow_until = rt::now() + kBorrowPatience;
  while (!lifecycle_.ended()) {
    lock.satisfy_waiters();
    if (lock.waiters().all_satisfied()) return;
    // This is empty if the waiters need a part that is still held but closed for a release.
    const LockModes needed = lock.waiters().needed_beyond(lock.held());
    if (needed.none() || !lock.can_begin(RecordState::kAcquiring)) {
      lock.changed().wait();
      continue;
    }
    if (use_loans(lock, needed, borrow_until)) {
      acquisition.invalidate_view();
      continue;
    }
    const Outcome outcome = acquisition.attempt(needed);
    if (outcome == Outcome::kAcquired) borrow_until = rt::now() + kBorrowPatience;
    if (outcome == Outcome::kFailed) {
      rt::sleep_for(jittered(backoff));
      backoff = std::min<Nanos>(backoff * 2, kMaxBackoff);
      continue;
    }
    backoff = kMinBackoff;
    // No notification is missed: nothing has blocked since the attempt examined the view.
    if (outcome == Outcome::kWait && !lifecycle_.ended())
      lock.changed().wait_until(acquisition.refresh_at());
  }
}

// Returns false, without having blocked, if the lock has no loans and must come from etcd.
bool Acquirer::use_loans(FamilyLock& lock, const LockModes& needed, Time& borrow_until) {
  if (!borrower_) return false;
  if (lock.lending()) {
    lender_->reclaim(lock, needed.files);
  } else if (rt::now() < borrow_until && lock.request().state() == OwnRequest::State::kNone) {
    const Borrower::Outcome outcome = borrower_->attempt(lock);
    if (outcome == Borrower::Outcome::kAcquired) borrow_until = rt::now() + kBorrowPatience;
    if (outcome == Borrower::Outcome::kRefused) borrow_until = {};
  } else if (lock.borrowing()) {
    borrower_->end(lock);
  } else {
    return false;
  }
  return true;
}

// If this fails, Recovery removes the request and any grant for it.
void Acquirer::withdraw_request(FamilyLock& lock) {
  lock.request().expect({});
  if (lock.request().state() == OwnRequest::State::kNone) return;
  // The request may be part of a release that has yet to commit.
  lock.changed().wait(
      [&] { return lock.can_begin(RecordState::kWithdrawing) || lifecycle_.ended(); });
  lock.request().close();
  if (lifecycle_.ended()) return;
  const FamilyLock::Change change(lock, RecordState::kWithdrawing);
  const std::optional<std::size_t> grants = d_.store.withdraw_request(lock.family());
  if (!grants || *grants == lock.records().grants().size()) return;
  d_.store.mark_suspect(lock.family());
  d_.writer.repair(lock);  // gives back the grant that came first
}

}  // namespace etcfs::cluster::locks
