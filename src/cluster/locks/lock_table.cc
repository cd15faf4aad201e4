#include "cluster/locks/lock_table.h"

#include <algorithm>

namespace etcfs::cluster::locks {

WaitQueue::Waiter::Waiter(WaitQueue& queue, LockNeed need, Time since)
    : queue_(queue), need_(std::move(need)), since_(since) {
  queue_.waiters_.push_back(this);
}

WaitQueue::Waiter::~Waiter() { std::erase(queue_.waiters_, this); }

bool WaitQueue::all_satisfied() const {
  return std::all_of(waiters_.begin(), waiters_.end(), std::mem_fn(&Waiter::satisfied));
}

LockModes WaitQueue::needed_beyond(const LockModes& held, const FileModes& unavailable) const {
  return available_beyond(
      held, [&](const LockModes& needed) { return !conflict(needed.files, unavailable); });
}

LockModes WaitQueue::available_beyond(
    const LockModes& held, const std::function<bool(const LockModes&)>& available) const {
  LockModes sum;
  for (const Waiter* waiter : waiters_) {
    if (waiter->satisfied_) continue;
    const LockModes needed = missing(held, waiter->need_.modes);
    if (available(needed)) sum = merge(sum, needed);
  }
  return sum;
}

Nanos WaitQueue::longest_wait() const {
  const auto oldest = std::ranges::find_if_not(waiters_, &Waiter::satisfied);
  return oldest == waiters_.end() ? Nanos{0} : rt::now() - (*oldest)->since_;
}

LockModes WaitQueue::sum_of(LockModes LockNeed::*part) const {
  LockModes sum;
  for (const Waiter* waiter : waiters_)
    if (!waiter->satisfied_) sum = merge(sum, waiter->need_.*part);
  return sum;
}

bool WaitQueue::is_about_to_use(std::uint32_t index) const {
  return std::ranges::any_of(waiters_, [index](const Waiter* waiter) {
    return waiter->satisfied_ && waiter->need_.modes.files.at(index) != LockMode::kNone;
  });
}

void WaitQueue::satisfy(const LockModes& usable) {
  for (Waiter* waiter : waiters_)
    if (usable.covers(waiter->need_.modes)) waiter->satisfied_ = true;
  progress_.notify_all();
}

void WaitQueue::reroute() {
  for (Waiter* waiter : waiters_)
    if (!waiter->satisfied_ && waiter->need_.reroutable)
      waiter->rerouted_ = waiter->satisfied_ = true;
  progress_.notify_all();
}

bool WaitQueue::begin_query(Serial serial) {
  if (!std::ranges::all_of(waiters_, [](const Waiter* waiter) {
        return waiter->satisfied_ || waiter->need_.answer != nullptr;
      }))
    return false;
  for (Waiter* waiter : waiters_)
    if (!waiter->first_query_) waiter->first_query_ = serial;
  return true;
}

// The answer to an earlier query may describe a state that had ended before the waiter arrived.
bool WaitQueue::answer(Serial serial, const std::string& answer) {
  bool any = false;
  for (Waiter* waiter : waiters_) {
    if (waiter->satisfied_ || !waiter->first_query_ || *waiter->first_query_ > serial) continue;
    *waiter->need_.answer = answer;
    waiter->satisfied_ = any = true;
  }
  if (any) progress_.notify_all();
  return any;
}

FamilyLock::Change::Change(FamilyLock& lock, RecordState state) : lock_(lock) {
  ETCFS_ASSERT(lock.pinned() && state != RecordState::kStable && state != RecordState::kCommitting);
  lock_.record_state_.enter(state);
}

FamilyLock::Change::~Change() {
  lock_.record_state_.enter(lock_.has_uncommitted_steps() ? RecordState::kCommitting
                                                          : RecordState::kStable);
  lock_.notify();
}

bool FamilyLock::is_stray(const RecordId& own) const {
  return own.is_grant() && !records_.has_grant(own.serial) &&
         !(pinned() && activity_->request.awaits(own.serial));
}

// A release that blocks nothing else runs to its end, or a local writer could keep the files for
// ever.
void FamilyLock::withhold(const FileModes& files) {
  if (!release_ || intersect(release_->lowered, files).none()) return;
  const LockModes stalled{LockMode::kNone, intersect(held_.files, files)};
  const LockModes blocked = borrowing_ ? records_.main() : claimed();
  if (blocked == stalled && request().state() == OwnRequest::State::kNone) return;
  release_->withhold(release_->single_files ? held_.files : files);
  notify();
}

Lending& FamilyLock::begin_lending() {
  ETCFS_ASSERT(!borrowing_ && claimed() == whole_family());
  if (!lending_) lending_ = std::make_unique<Lending>();
  return *lending_;
}

void FamilyLock::notify() {
  if (pinned()) changed().notify_all();
}

void FamilyLock::satisfy_waiters() {
  if (pinned()) waiters().satisfy(usable());
}

LockTable::Pin::Pin(LockTable& table, Family family) : table_(table), lock_(table.row(family)) {
  if (!lock_.pinned()) lock_.activity_ = std::make_unique<FamilyLock::Activity>();
  ++lock_.activity_->pins;
}

LockTable::Pin::~Pin() {
  if (--lock_.activity_->pins > 0) return;
  lock_.activity_.reset();
  table_.remove_if_unused(lock_);
}

bool LockTable::vacant(Family family) const {
  const auto it = rows_.find(family);
  return it == rows_.end() || it->second.vacant();
}

std::vector<FamilyLock*> LockTable::least_recently_used(std::size_t limit) {
  std::vector<FamilyLock*> out;
  for (auto it = lru_.begin(); it != lru_.end() && out.size() < limit; ++it) out.push_back(&*it);
  return out;
}

std::vector<FamilyLock*> LockTable::pinned_locks() {
  std::vector<FamilyLock*> out;
  for (auto& [family, lock] : rows_)
    if (lock.pinned()) out.push_back(&lock);
  return out;
}

std::vector<FamilyLock*> LockTable::by_family(std::vector<FamilyLock*> locks) {
  std::sort(locks.begin(), locks.end(),
            [](const FamilyLock* a, const FamilyLock* b) { return a->family() < b->family(); });
  return locks;
}

void LockTable::acquire(FamilyLock& lock, const Acquired& acquired) {
  ETCFS_ASSERT(lock.record_state_.is(RecordState::kAcquiring));
  if (acquired.data.single_files) return set_held(lock, acquired.modes);
  if (lock.held_.names == LockMode::kExclusive && !lock.revocation_.is(RevocationState::kNone))
    lock.turn_.note_served(rt::now());  // or a stream of new files would starve the waiters
  else
    lock.turn_.begin(acquired.phase, acquired.latency, rt::now());
  lock.uncontended_at_ = acquired.uncontended_at;
  set_held(lock, acquired.modes);
}

std::unique_ptr<LockRelease> LockTable::release(FamilyLock& lock) {
  ETCFS_ASSERT(lock.record_state_.is(RecordState::kReleasing));
  std::unique_ptr<LockRelease> done = std::move(lock.release_);
  ETCFS_ASSERT(done && done->closed && (done->single_files || lock.has_uncommitted_steps()));
  if (!done->single_files) {
    lock.lending_.reset();
    if (done->keep.none()) lock.borrowing_.reset();
  }
  lock.uncontended_at_ = {};
  set_held(lock, done->keep);
  return done;
}

FamilyLock& LockTable::adopt(Family family) {
  FamilyLock& lock = row(family);
  ETCFS_ASSERT(lock.held_.none() && !lock.has_uncommitted_steps());
  lock.turn_.begin(Turn::Phase::kInUse, {}, rt::now());
  set_held(lock, {LockMode::kExclusive, LockMode::kExclusive});
  return lock;
}

void LockTable::abandon(FamilyLock& lock) {
  ETCFS_ASSERT(lock.held_.covers({LockMode::kExclusive, LockMode::kExclusive}));
  ETCFS_ASSERT(lock.has_uncommitted_steps());
  set_held(lock, {});
}

Borrowing& LockTable::begin_borrowing(FamilyLock& lock) {
  ETCFS_ASSERT(lock.claimed().none());
  lock.borrowing_ = std::make_unique<Borrowing>();
  lock.turn_.begin(Turn::Phase::kUnused, {}, rt::now());
  touch(lock);
  return *lock.borrowing_;
}

void LockTable::step_appended(FamilyLock& lock) {
  ++lock.uncommitted_steps_;
  if (lock.record_state_.is(RecordState::kStable))
    lock.record_state_.enter(RecordState::kCommitting);
}

void LockTable::step_committed(Family family) {
  FamilyLock* lock = find(family);
  ETCFS_ASSERT(lock && lock->has_uncommitted_steps());
  if (--lock->uncommitted_steps_ == 0 && lock->record_state_.is(RecordState::kCommitting))
    lock->record_state_.enter(RecordState::kStable);
  lock->notify();
  remove_if_unused(*lock);
}

void LockTable::remove_if_unused(FamilyLock& lock) {
  if (lock.vacant() && !lock.turn_.reserved() && lock.eviction_.is(EvictionState::kNone))
    rows_.erase(lock.family());
}

void LockTable::notify_all() {
  for (FamilyLock* lock : by_family(pinned_locks())) {
    lock->notify();
    lock->waiters().progress().notify_all();
  }
}

FamilyLock& LockTable::row(Family family) {
  return rows_.try_emplace(family, family).first->second;
}

void LockTable::set_held(FamilyLock& lock, const LockModes& modes) {
  const bool was_held = lock.lru_hook_.is_linked();
  if (lock.held_.names == LockMode::kNone) lock.directory_holding_ = {.since = rt::now()};
  lock.held_ = modes;
  lock.release_.reset();
  const bool is_held = !modes.none() || lock.has_loans();
  if (!was_held && is_held) {
    touch(lock);
  } else if (was_held && !is_held) {
    lru_.erase(lru_.iterator_to(lock));
    if (lru_.empty()) none_held_.notify_all();
  }
}

void LockTable::touch(FamilyLock& lock) {
  if (lock.lru_hook_.is_linked()) lru_.erase(lru_.iterator_to(lock));
  lru_.push_back(lock);
  lock.lru_touched_ = rt::now();
}

}  // namespace etcfs::cluster::locks
