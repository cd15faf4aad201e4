// What callers of the lock service see. The parts are listed in lock_service_impl.h.
#include "cluster/lock_service.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "cluster/lock_service_impl.h"
#include "rt/wait_account.h"

namespace etcfs::cluster {

LockService::LockService(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
                         meta::CommitStream& stream, Membership& membership,
                         const GrantLoader& loader, Options options)
    : impl_(std::make_unique<Impl>(kv, keys, guard, stream, membership, loader, options)) {}

// Without stop() this is a crash.
LockService::~LockService() { impl_->lifecycle.kill(); }

void LockService::set_client(LockClient& client) {
  Impl& s = *impl_;
  s.client = &client;
  s.releaser.emplace(Releaser::Deps{s.table, s.store, s.writer, s.stream, s.requests, s.holders,
                                    s.lifecycle, client, s.counters});
  s.revoker.emplace(Revoker::Deps{s.table, *s.releaser, s.history, s.requests, s.holders,
                                  s.lifecycle, client, s.options});
  s.evictor.emplace(s.table, *s.releaser, s.lifecycle, s.options.held_budget);
}

Result<void> LockService::start() {
  Impl& s = *impl_;
  ETCFS_ASSERT(!s.lifecycle.started());
  s.stream.on_fenced([&s] { s.lifecycle.fence(); });
  s.membership.on_fenced([&s] { s.lifecycle.fence(); });
  s.membership.on_epoch_raised([&s](const NodeName&, Epoch) {
    s.sweeper.schedule();
    s.table.notify_all();
  });
  s.membership.on_ended([&s](const NodeName&) {  // nobody need wait for its writes any more
    s.sweeper.schedule();
    s.table.notify_all();
  });
  ETCFS_CHECK(s.requests.load());
  s.lifecycle.start();
  s.lifecycle.spawn([&s] { s.requests.run(); });
  s.lifecycle.spawn([&s] { s.audit_loop(); });
  s.lifecycle.spawn([&s] { s.sweeper.run(); });
  return {};
}

void LockService::restored() { impl_->lifecycle.finish_restoring(); }

void LockService::stop() {
  Impl& s = *impl_;
  s.lifecycle.stop();
  s.requests.close();
}

const LockModes& LockService::usable(Family family) const {
  static const LockModes kNothing;
  const FamilyLock* e = impl_->table.find(family);
  return e && !impl_->lifecycle.fenced() ? e->usable() : kNothing;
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
  if (needs.size() == 1) return s.acquirer.acquire(needs.front());
  std::map<Family, LockNeed> ordered;
  for (const LockNeed& need : needs) {
    LockNeed& sum = ordered[need.family];
    sum = {need.family, merge(sum.modes, need.modes), merge(sum.hint, need.hint)};
  }
  // What was got is kept (for at most maximum_hold) while the rest is waited for; otherwise two
  // nodes that want the same two families could take them from each other for ever.
  Reservation reserved(s);
  for (const auto& [family, need] : ordered) {
    ETCFS_CHECK(s.acquirer.acquire(need));
    reserved.add(family);
  }
  return {};
}

LockService::Reservation::~Reservation() {
  const bool dead = s_.lifecycle.ended();
  for (Family family : families_) {
    FamilyLock& e = *s_.table.find(family);
    e.turn().unreserve(load_ == family ? Turn::Purpose::kDirectoryLoad : Turn::Purpose::kOperation);
    if (load_ == family) {
      if (e.held().names != LockMode::kNone) s_.history.note_load_completed(family);
      load_.reset();
    }
    if (!dead) e.turn().restart_awaiting(rt::now());
    e.notify();
    s_.table.remove_if_unused(e);
  }
}

void LockService::Reservation::add(Family family) {
  FamilyLock* e = s_.table.find(family);
  if (!e || e->held().none()) return;
  e->turn().reserve(Turn::Purpose::kOperation);
  families_.push_back(family);
}

std::unique_ptr<LockService::Reservation> LockService::reserve(std::span<const Family> families) {
  auto out = std::make_unique<Reservation>(*impl_);
  for (Family family : families) out->add(family);
  return out;
}

void LockService::Reservation::add_load(Family family) {
  FamilyLock* e = s_.table.find(family);
  if (!e || e->held().none()) return;
  e->turn().reserve(Turn::Purpose::kDirectoryLoad);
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
  FamilyLock* e = s.table.find(family);
  if (!e || e->held().none()) return;
  s.table.note_served(*e, rt::now());
}

void LockService::note_unserved(Family family) {
  FamilyLock* e = impl_->table.find(family);
  if (!e || !e->turn().stop_awaiting()) return;
  e->notify();
}

void LockService::adopt(meta::Step& step, Family family) {
  impl_->writer.adopt(step, family).satisfy_waiters();
  impl_->evictor->enforce_budget();
}

void LockService::abandon(meta::Step& step, Family family) { impl_->writer.abandon(step, family); }

Result<void> LockService::mark_in_place(std::span<const Ino> files) {
  rt::assert_in_fiber();
  return impl_->writer.mark_in_place(files);
}

void LockService::close(Family family, const LockModes& keep) {
  FamilyLock* e = impl_->table.find(family);
  if (!e) return;
  e->close(keep);
}

bool LockService::contended(Family family) const {
  if (FamilyLock* e = impl_->table.find(family); e && !e->revocation().is(RevocationState::kNone))
    return true;
  return impl_->history.knows(family) && impl_->history.contended(family, rt::now());
}

void LockService::release_idle(std::span<const Family> families) {
  for (Family family : families) impl_->evictor->evict(family);
}

Result<void> LockService::acquire_ahead(std::span<const Family> families, const LockModes& modes) {
  return impl_->prefetcher.prefetch(families, modes);
}
void LockService::release_all() {
  if (held_families() > 0) impl_->evictor->evict_all();
  if (!impl_->lifecycle.fenced()) (void)impl_->stream.sync();
}

const LockService::Counters& LockService::counters() const { return impl_->counters; }
std::size_t LockService::held_families() const { return impl_->table.held_count(); }

}  // namespace etcfs::cluster
