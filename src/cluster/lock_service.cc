// What callers of the lock service see. The parts are listed in lock_service_impl.h.
#include "cluster/lock_service.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "cluster/lock_service_impl.h"
#include "rt/wait_account.h"

namespace etcfs::cluster {
namespace {
constexpr Nanos kSoftLook = std::chrono::milliseconds(100);
}  // namespace

LockService::Impl::Entry& LockService::Impl::entry(Family family) {
  Entry& e = entries[family];
  e.family = family;
  return e;
}

LockService::Impl::Entry* LockService::Impl::find(Family family) {
  const auto it = entries.find(family);
  return it == entries.end() ? nullptr : &it->second;
}

// Forgets what is no longer needed. The entry may be gone afterwards.
void LockService::Impl::maybe_drop(Entry& e) {
  if (e.work && e.work->refs == 0) e.work.reset();
  if (e.work || !e.held.none() || e.stream_pending > 0 || e.turn.reserved() || e.queued) return;
  entries.erase(e.family);
}

void LockService::Impl::wake_all() {
  std::vector<Family> busy;  // notify only; the order has no effect beyond that of readiness
  for (auto& [family, e] : entries)
    if (e.work) busy.push_back(family);
  std::sort(busy.begin(), busy.end());
  for (Family family : busy) {
    Work& w = *entries.at(family).work;
    w.wake.notify_all();
    w.granted.notify_all();
  }
}

void LockService::Impl::lru_remove(Entry& e) {
  (e.lru_prev ? e.lru_prev->lru_next : lru_first) = e.lru_next;
  (e.lru_next ? e.lru_next->lru_prev : lru_last) = e.lru_prev;
  e.lru_prev = e.lru_next = nullptr;
}

void LockService::Impl::lru_touch(Entry& e) {
  if (lru_last != &e) {
    if (e.lru_prev || e.lru_next || lru_first == &e) lru_remove(e);
    e.lru_prev = lru_last;
    (lru_last ? lru_last->lru_next : lru_first) = &e;
    lru_last = &e;
  }
  e.lru_at = rt::now();
}

void LockService::Impl::set_held(Entry& e, const LockModes& modes) {
  const bool before = !e.held.none(), now = !modes.none();
  e.held = modes;
  if (!before && now) {
    ++held_count;
    lru_touch(e);
  } else if (before && !now) {
    --held_count;
    lru_remove(e);
    if (held_count == 0) lifecycle.changed().notify_all();
  }
}

void LockService::Impl::settle_waiters(Entry& e) {
  if (!e.work || e.work->waiters.empty()) return;
  for (Waiter* waiter : e.work->waiters)
    if (e.usable.covers(waiter->need)) waiter->done = true;
  e.work->granted.notify_all();
}

void LockService::Impl::start_driver(Entry& e) {
  Work& w = *e.work;
  if (w.driving) return w.wake.notify_all();
  w.driving = true;
  lifecycle.spawn([this, held = std::make_shared<Ref>(*this, e.family)]() mutable {
    const auto ref = std::move(held);
    drive(*ref);
  });
}

Result<void> LockService::Impl::wait_granted(const LockNeed& need) {
  ETCFS_CHECK(lifecycle.status());
  if (const Entry* e = find(need.family); e && e->usable.covers(need.modes)) return {};
  struct Queued {  // leaves the list also when the fiber is killed
    Work& w;
    Waiter waiter;
    ~Queued() { std::erase(w.waiters, &waiter); }
  };
  Ref ref(*this, need.family);
  Work& w = ref.work();
  Queued queued{w, {need.modes, need.hint}};
  w.waiters.push_back(&queued.waiter);
  start_driver(ref.entry());
  const auto over = [&] { return queued.waiter.done || lifecycle.ended(); };
  if (options.soft == Nanos{0}) {
    w.granted.wait(over);
  } else {
    const Time begin = rt::now();
    while (!w.granted.wait_until(rt::now() + kSoftLook, over))
      if (rt::now() - std::max(begin, membership.deadline()) >= options.soft)
        return Reason::kTimeout;
  }
  if (queued.waiter.done) return {};
  return lifecycle.status();
}

LockService::LockService(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
                         meta::CommitStream& stream, Membership& membership,
                         const GrantLoader& loader, Options options)
    : impl_(std::make_unique<Impl>(kv, keys, guard, stream, membership, loader, options)) {}

// Without stop() this is a crash.
LockService::~LockService() { impl_->lifecycle.kill(); }

void LockService::set_client(LockClient& client) { impl_->client = &client; }

Result<void> LockService::start() {
  Impl& s = *impl_;
  ETCFS_ASSERT(!s.lifecycle.started());
  s.stream.on_fenced([&s] { s.lifecycle.fence(); });
  s.membership.on_fenced([&s] { s.lifecycle.fence(); });
  s.membership.on_epoch_raised([&s](const NodeName&, Epoch) {
    s.sweep_due = true;
    s.lifecycle.wake_all();
  });
  s.membership.on_ended([&s](const NodeName&) {  // nobody need wait for its writes any more
    s.sweep_due = true;
    s.lifecycle.wake_all();
  });
  ETCFS_CHECK(s.requests.load());
  s.lifecycle.start();
  s.lifecycle.spawn([&s] { s.requests.run(); });
  s.lifecycle.spawn([&s] { s.audit_loop(); });
  s.lifecycle.spawn([&s] { s.janitor_loop(); });
  return {};
}

void LockService::stop() {
  Impl& s = *impl_;
  s.lifecycle.stop();
  s.requests.close();
}

const LockModes& LockService::usable(Family family) const {
  static const LockModes kNothing;
  const auto it = impl_->entries.find(family);
  if (it == impl_->entries.end() || impl_->lifecycle.fenced()) return kNothing;
  return it->second.usable;
}

Result<void> LockService::acquire(std::span<const LockNeed> needs) {
  rt::assert_in_fiber();
  Impl& s = *impl_;
  const rt::WaitScope wait_scope(rt::WaitCause::kLock);
  ++s.counters.acquires;
  struct Observe {  // also when this fiber is unwound
    const Time begin = rt::now();
    ~Observe() { metrics::observe(metrics::Histogram::kLocks, rt::now() - begin); }
  } observe;
  if (needs.size() == 1) return s.wait_granted(needs.front());
  std::map<Family, LockNeed> ordered;
  for (const LockNeed& need : needs) {
    LockNeed& sum = ordered[need.family];
    sum = {need.family, merge(sum.modes, need.modes), merge(sum.hint, need.hint)};
  }
  // What was got is kept (for at most maximum_hold) while the rest is waited for; otherwise two
  // nodes that want the same two families could take them from each other for ever.
  Reservation reserved(s);
  for (const auto& [family, need] : ordered) {
    ETCFS_CHECK(s.wait_granted(need));
    reserved.add(family);
  }
  return {};
}

LockService::Reservation::~Reservation() {
  const bool dead = s_.lifecycle.ended();
  for (Family family : families_) {
    Impl::Entry& e = *s_.find(family);
    e.turn.unreserve(load_ == family ? Turn::Purpose::kDirectoryLoad : Turn::Purpose::kOperation);
    if (load_ == family) {
      if (e.held.names != LockMode::kNone) s_.history.note_load_completed(family);
      load_.reset();
    }
    if (!dead) e.turn.restart_awaiting(rt::now());
    if (e.work) e.work->wake.notify_all();
    s_.maybe_drop(e);
  }
}

void LockService::Reservation::add(Family family) {
  Impl::Entry* e = s_.find(family);
  if (!e || e->held.none()) return;
  e->turn.reserve(Turn::Purpose::kOperation);
  families_.push_back(family);
}

std::unique_ptr<LockService::Reservation> LockService::reserve(std::span<const Family> families) {
  auto out = std::make_unique<Reservation>(*impl_);
  for (Family family : families) out->add(family);
  return out;
}

void LockService::Reservation::add_load(Family family) {
  Impl::Entry* e = s_.find(family);
  if (!e || e->held.none()) return;
  e->turn.reserve(Turn::Purpose::kDirectoryLoad);
  families_.push_back(family);
  load_ = family;
}

std::unique_ptr<LockService::Reservation> LockService::reserve_to_load(Family family) {
  auto out = std::make_unique<Reservation>(*impl_);
  out->add_load(family);
  return out;
}

void LockService::note_served(Family family) {
  Impl& s = *impl_;
  Impl::Entry* e = s.find(family);
  if (!e || e->held.none()) return;
  const Time now = rt::now();
  e->turn.note_served(now);
  if (now - e->lru_at > 1s) s.lru_touch(*e);
}

void LockService::note_unserved(Family family) {
  Impl::Entry* e = impl_->find(family);
  if (!e || !e->turn.stop_awaiting()) return;
  if (e->work) e->work->wake.notify_all();
}

void LockService::adopt(meta::Step& step, Family family) {
  Impl& s = *impl_;
  const LockModes kAll{LockMode::kExclusive, LockMode::kExclusive};
  s.store.stage_record(step, family, kAll, {});
  Impl::Entry& e = s.entry(family);
  ETCFS_ASSERT(e.held.none() && e.stream_pending == 0);
  e.turn.begin(Turn::Phase::kInUse, {}, rt::now());
  s.set_held(e, kAll);
  s.record_taken(e, kAll);
  e.usable = kAll;
  s.settle_waiters(e);
  s.enforce_budget();
}

void LockService::abandon(meta::Step& step, Family family) {
  Impl& s = *impl_;
  Impl::Entry* e = s.find(family);
  ETCFS_ASSERT(e && e->held.names == LockMode::kExclusive &&
               e->held.files.all(LockMode::kExclusive));
  s.change_record(step, *e, {});
  ++e->stream_pending;
  step.on_commit = [&s, family, before = std::move(step.on_commit)] {
    if (before) before();
    s.stream_done(family);
  };
  s.set_held(*e, {});
  e->usable = {};
}

void LockService::close(Family family, const LockModes& keep) {
  Impl::Entry* e = impl_->find(family);
  if (!e) return;
  e->usable = intersect(e->usable, keep);
}

bool LockService::contended(Family family) const {
  if (const Impl::Entry* e = impl_->find(family); e && e->work && e->work->releasing) return true;
  return impl_->history.knows(family) && impl_->history.contended(family, rt::now());
}

void LockService::release_idle(std::span<const Family> families) {
  Impl& s = *impl_;
  for (Family family : families)
    if (Impl::Entry* e = s.find(family); e && !e->held.none() && !e->work) s.queue_release(*e);
}

Result<void> LockService::acquire_ahead(std::span<const Family> families, const LockModes& modes) {
  return impl_->acquire_ahead(families, modes);
}
void LockService::release_all() { impl_->release_all(); }

const LockService::Counters& LockService::counters() const { return impl_->counters; }
std::size_t LockService::held_families() const { return impl_->held_count; }

}  // namespace etcfs::cluster
