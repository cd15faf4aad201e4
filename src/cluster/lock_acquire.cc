// The driver: one fiber per family while somebody waits for more than is usable. It holds nothing
// while it waits. Its states are what it knows (view), what it means (held, want_meant) and nothing
// else: after any unknown outcome it reads again, and what it finds decides.
//
//   quick   nothing is known of others: one transaction, valid only if the family is free
//   grant   our want was answered: a holder has put a record of ours with its release
//   take    by a view as of R: valid only if no lock of the family was put after R
//   want    somebody conflicts, or was there first: ask, then follow lock/<family>/ until it is our
//   turn
#include <algorithm>
#include <utility>

#include "base/log.h"
#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

using log::field;

namespace {

constexpr std::size_t kMostStanding = 16;  // grants beside the record
constexpr Nanos kFirstRecheck = 50ms, kLastRecheck = 400ms;

Nanos jittered(Nanos d) {
  const auto half = static_cast<std::uint64_t>(d.count() / 2);
  return Nanos(half + rt::Runtime::current().random_below(half + 1)) + d / 4;
}

// Removes the `blocked` files from `modes`.
LockModes without(LockModes modes, const FileModes& blocked) {
  modes.files = FileModes::combine(modes.files, blocked, [](LockMode mode, LockMode block) {
    return block == LockMode::kNone ? mode : LockMode::kNone;
  });
  return modes;
}

}  // namespace

void LockService::Impl::drive(FamilyLock& e) {
  Work& w = drivers[e.family()];
  Nanos pause = 10ms;
  while (!lifecycle.ended()) {
    e.satisfy_waiters();
    if (e.waiters().all_satisfied()) break;
    const LockModes wish = e.waiters().needed_beyond(e.held()), hint = e.waiters().hints();
    if (!e.can_begin(RecordState::kAcquiring) || wish.none()) {  // none: held, but being given up
      e.changed().wait();
      continue;
    }
    Attempt result;
    {
      const FamilyLock::Change change(e, RecordState::kAcquiring);
      result = attempt(e, w, wish, hint);
    }
    if (result == Attempt::kBackOff) {
      rt::sleep_for(jittered(pause));
      pause = std::min<Nanos>(pause * 2, 500ms);
    } else {
      pause = 10ms;
    }
    if (result == Attempt::kWait &&
        !lifecycle.ended())  // nothing blocked since the view was judged
      e.changed().wait_until(w.recheck_at);
  }
  drivers.erase(e.family());
  e.request().expect({});
  e.acquisition().enter(AcquisitionState::kFinishing);
  drop_want(e);
  e.acquisition().enter(AcquisitionState::kNone);
  // A waiter that came while the want was being dropped found a driver; it must have one.
  if (!lifecycle.ended() && !e.waiters().all_satisfied()) start_driver(e);
}

LockService::Impl::Attempt LockService::Impl::attempt(FamilyLock& e, Work& w, const LockModes& wish,
                                                      const LockModes& hint) {
  const LockMode names = stronger(wish.names, hint.names);
  const LockMode files = stronger(wish.files.strongest(), hint.files.strongest());
  if (w.view_known && rt::now() >= w.recheck_at) {
    w.view_known = false;
    w.recheck = std::min<Nanos>(w.recheck * 2, kLastRecheck);
  }
  if (w.mirror.watch_lost()) {
    w.view_known = false;
    w.mirror.close_watch();
  }
  if (!w.view_known) {
    const bool alone = (e.held().none() || e.uncontended_at().v > 0) &&
                       e.request().state() == OwnRequest::State::kNone;
    if (alone && !store.is_suspect(e.family()) && !requests.requested_by_peer(e.family()))
      return try_quick(e, w, merge(e.held(), {names, files}), wish);
    // It is as good as certain that another node has it: the want goes with the first look.
    if (history.contended(e.family(), rt::now()) &&
        e.request().state() == OwnRequest::State::kNone && membership.lease() != 0)
      return put_want(e, w, wish);
    if (const Attempt read = read_view(e, w); read != Attempt::kAgain) return read;
  }
  if (const LockModes left = inherited(e, w); !left.none()) return try_take(e, w, left);
  if (accept_grants(e, w, e.held(), {}, {}, {})) return Attempt::kGranted;
  if (!w.view_known) return Attempt::kAgain;
  auto late = stale.assess(w.mirror.view().records, rt::now());
  const LockModes now =
      late.blocked.none() ? wish : e.waiters().needed_beyond(e.held(), late.blocked);
  if (now.none()) {
    w.recheck_at = std::min(w.recheck_at, late.next_unblock);
    return Attempt::kWait;
  }
  const LockModes target = merge(e.held(), now);
  const Admission verdict = admit(w.mirror.view(), holders, e.held(), now, w.passed_over);
  if (!verdict.admitted) return wait_turn(e, w, verdict, now);
  const LockModes wide = widen(w.mirror.view(), holders, target, names, files);
  return try_take(e, w, late.blocked.none() ? wide : merge(target, without(wide, late.blocked)));
}

bool LockService::Impl::take_view(FamilyLock& e, Work& w, LockStore::Reply& reply) {
  w.view_known = false;
  if (reply.kind == LockStore::Reply::Kind::kFailed) return false;
  w.mirror.update(std::move(reply.view), reply.at);
  w.view_known =
      reply.at >= e.request().deleted_at();  // else what was asked has been answered since
  if (w.recheck == Nanos{}) w.recheck = kFirstRecheck;
  w.recheck_at = rt::now() + jittered(w.recheck);
  return true;
}

// Where our want has been answered, what the grant covers is read along with the view: as of that
// revision or later. From then on it is ours, and nobody else changes it; so it need not be the
// newest.
LockService::Impl::Attempt LockService::Impl::read_view(FamilyLock& e, Work& w) {
  const auto expected = e.request().take_expected();
  const LockModes hoped = merge(e.held(), expected.modes);
  auto reply = store.read(e.family(), e.held(), hoped, expected.not_before);
  if (!take_view(e, w, reply)) return Attempt::kBackOff;
  return accept_grants(e, w, hoped, reply.at, std::move(reply.data), reply.latency)
             ? Attempt::kGranted
             : Attempt::kAgain;
}

// Looks in the view for what others have granted to wants of ours. `loaded`: the modes for which
// `contents` was read, as of `loaded_at`; e.held(): nothing was.
bool LockService::Impl::accept_grants(FamilyLock& e, Work& w, const LockModes& loaded,
                                      Revision loaded_at, GrantData contents, Nanos cost) {
  if (!inherited(e, w).none()) return false;  // all of it is taken over at once
  LockModes target = e.held();
  std::vector<std::uint64_t> serials;
  Revision granted_at;
  for (const auto& [id, lock] : w.mirror.view().records)
    if (id.holder == me && e.request().awaits(id.serial)) {
      target = merge(target, lock.modes);
      granted_at = std::max(granted_at, lock.modified);
      serials.push_back(id.serial);
    }
  if (serials.empty()) return false;
  const bool as_granted = loaded == e.held() || granted_at <= loaded_at;
  const bool all_here = loaded.covers(target);
  // What the releaser has added to what we asked for need not be read at once where the family goes
  // to and fro: its inodes are missing then, not absent, as in a family that is too large to come
  // whole.
  const bool enough =
      all_here || (history.contended(e.family(), rt::now()) && loaded.names == target.names &&
                   !missing(e.held(), loaded).files.none());
  if (!as_granted || !enough) {  // once more, with what it covers
    e.request().expect(target);
    w.view_known = false;
    return false;
  }
  if (!all_here) contents.partial = true;
  e.request().accept(serials, w.mirror.view().requests.contains(me));
  e.records().add_grants(serials);
  if (e.records().grants().size() >= kMostStanding) writer.rewrite(e, merge(e.held(), target));
  w.view_known = false;
  ++counters.grants;
  granted(e, {target, std::move(contents), cost});
  return true;
}

// If the family is free it is ours; if not, we have asked for it.
LockService::Impl::Attempt LockService::Impl::try_quick(FamilyLock& e, Work& w,
                                                        const LockModes& target,
                                                        const LockModes& wish) {
  const Revision alone{e.held().none() ? 0 : e.uncontended_at().v};
  std::optional<Request> fallback;
  if (store.can_request()) fallback = writer.issue_request(e, wish);
  auto reply = store.claim_if_uncontended(claim_for(e, nullptr, target), alone, fallback);
  ++counters.acquire_txns;
  if (reply.kind != LockStore::Reply::Kind::kClaimed)
    return take_view(e, w, reply) ? Attempt::kAgain : Attempt::kBackOff;
  e.request().close();
  e.records().replace(target);
  granted(e, {target, std::move(reply.data), reply.latency, reply.at});
  return Attempt::kGranted;
}

LockService::Impl::Attempt LockService::Impl::try_take(FamilyLock& e, Work& w,
                                                       const LockModes& target) {
  constexpr std::size_t kMostVoid = 16;
  const LockStore::Claim claim = claim_for(e, &w, target);
  auto late = stale.assess(w.mirror.view().records, rt::now());  // the marks of these stay
  if (late.removable.size() > kMostVoid) late.removable.resize(kMostVoid);
  const bool alone = !late.others_remain;
  // Blocks: whoever dies meanwhile must not count as dead above.
  if (late.needs_flush && !stale.flush()) return Attempt::kBackOff;
  auto reply = store.claim_if_unchanged(claim, w.mirror.read_at(), late.removable);
  ++counters.acquire_txns;
  if (reply.kind != LockStore::Reply::Kind::kClaimed)
    return take_view(e, w, reply) ? Attempt::kAgain : Attempt::kBackOff;
  e.request().close();
  w.view_known = false;
  e.records().replace(target);
  granted(e, {target, std::move(reply.data), reply.latency, alone ? reply.at : Revision{}});
  return Attempt::kGranted;
}

// The lock is not ours to take now. Sees to it that we have asked, that no record of ours stands
// which memory does not mean, and that the family is being followed.
LockService::Impl::Attempt LockService::Impl::wait_turn(FamilyLock& e, Work& w,
                                                        const Admission& verdict,
                                                        const LockModes& wish) {
  const Time now = rt::now();
  if (verdict.behind != w.behind) {
    w.behind = verdict.behind;
    w.behind_since = now;
  }
  if (w.behind && now - w.behind_since >= options.want_patience) {
    w.passed_over.insert(*w.behind);
    w.behind.reset();
    return Attempt::kAgain;
  }
  if (!as_meant(e, w)) {
    writer.repair(e);
    w.view_known = false;
    return Attempt::kAgain;
  }
  const auto asked = w.mirror.view().requests.find(me);
  if (asked == w.mirror.view().requests.end() || !asked->second.modes.covers(wish))
    if (membership.lease() != 0) return put_want(e, w, wish);
  if (!w.mirror.watching() && !verdict.grant_expected) {
    open_watch(e, w);
    return Attempt::kAgain;
  }
  if (w.behind) w.recheck_at = std::min(w.recheck_at, w.behind_since + options.want_patience);
  return Attempt::kWait;
}

LockService::Impl::Attempt LockService::Impl::put_want(FamilyLock& e, Work& w,
                                                       const LockModes& wish) {
  auto reply = store.send_request(e.family(), writer.issue_request(e, wish));
  return take_view(e, w, reply) ? Attempt::kAgain : Attempt::kBackOff;
}

// Follows lock/<family>/ from now on; without a watch the re-check timer has to do. Not from the
// view on: etcd catches up a watch that begins in the past only ten times a second. So the view
// must be read once more, and what the watch says meanwhile is kept until then: applied to the old
// view it would hide what happened between the two.
void LockService::Impl::open_watch(FamilyLock& e, Work& w) {
  w.view_known = false;
  if (!w.mirror.watch(store, e.family(), e.changed())) rt::sleep_for(jittered(kFirstRecheck));
}

// The record and the grants under our name as far as the view shows them. A grant to a want that
// still counts is not out of order; it is accepted with the next view.
bool LockService::Impl::as_meant(FamilyLock& e, const Work& w) const {
  bool grants = true;
  LockModes recorded;
  for (const auto& [id, lock] : w.mirror.view().records) {
    if (id.holder != me) continue;
    if (id.serial == 0)
      recorded = lock.modes;
    else if (e.is_stray(id))
      grants = false;
  }
  return grants && recorded == e.records().main();
}

// What goes wrong here, audit_own_wants() and the audit of suspects find.
void LockService::Impl::drop_want(FamilyLock& e) {
  if (e.request().state() == OwnRequest::State::kNone) return;
  // One that is on its way with a release is deleted after it was put.
  e.changed().wait([&] { return e.can_begin(RecordState::kWithdrawing) || lifecycle.ended(); });
  e.request().close();
  if (lifecycle.ended()) return;
  const FamilyLock::Change change(e, RecordState::kWithdrawing);
  const auto grants = store.withdraw_request(e.family());
  if (grants && *grants != e.records().grants().size()) {
    store.mark_suspect(e.family());
    writer.repair(e);
  }
}

}  // namespace etcfs::cluster
