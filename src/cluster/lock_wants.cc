// The mirror of want/ (all of it: few nodes wait at any time), which tells a holder that it is
// asked, and the repair of what stands under our name without being meant: a want or a record that
// a try of unknown outcome has left, possibly applied long after we had given it up. Such a record
// hurts nobody until somebody wants the family, and then its want is in the mirror: that is when we
// look.
#include <algorithm>

#include "base/log.h"
#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

using log::field;

namespace {
constexpr Nanos kAuditInterval = 200ms;
}  // namespace

Result<void> LockService::Impl::load_wants() {
  const Time limit = rt::now() + 5s;
  ETCFS_TRY(auto reply, store.read_all_requests(limit));
  wants = std::move(reply.families);
  for (auto& [family, e] : entries)
    if (e.work && e.work->want_meant && !own_arrival(family)) want_answered(e, reply.at);
  ETCFS_TRY(want_watch, store.watch_requests(
                            reply.at, [this](const RequestChange& change) { apply_want(change); },
                            [this] {
                              want_watch_lost = true;
                              lifecycle.changed().notify_all();
                            },
                            limit));
  return {};
}

void LockService::Impl::want_loop() {
  while (true) {
    lifecycle.changed().wait([&] { return lifecycle.ended() || want_watch_lost; });
    if (lifecycle.ended()) return;
    want_watch.reset();
    if (!load_wants()) {
      if (lifecycle.changed().wait_until(rt::now() + 200ms, [&] { return lifecycle.ended(); }))
        return;
      continue;
    }
    want_watch_lost = false;
    std::vector<Family> asked;
    for (const auto& [family, of_family] : wants) asked.push_back(family);
    for (Family family : asked) check_asked(family);
  }
}

void LockService::Impl::apply_want(const RequestChange& change) {
  if (change.request) {
    wants[change.family][change.requester] = *change.request;
  } else if (const auto found = wants.find(change.family); found != wants.end()) {
    found->second.erase(change.requester);
    if (found->second.empty()) wants.erase(found);
    if (change.requester == me)
      if (Entry* e = find(change.family); e && e->work && e->work->want_meant)
        want_answered(*e, change.at);
  }
  if (Entry* e = find(change.family); e && e->work) e->work->view.apply(change);
  check_asked(change.family);
}

// A want of ours is gone that we have not deleted: by a release that has granted it, as it seems.
void LockService::Impl::want_answered(Entry& e, Revision at) {
  e.work->want_deleted_at = std::max(e.work->want_deleted_at, at);
  e.work->answered_at = e.work->want_deleted_at;
  e.work->load_for = e.work->want_modes;
  e.work->view_known = false;
  e.work->wake.notify_all();
}

bool LockService::Impl::has_other_wants(Family family) const {
  const auto found = wants.find(family);
  if (found == wants.end()) return false;
  return std::any_of(found->second.begin(), found->second.end(),
                     [&](const auto& w) { return w.first != me && holders.is_live(w.first); });
}

std::optional<Revision> LockService::Impl::own_arrival(Family family) const {
  const auto found = wants.find(family);
  if (found == wants.end()) return std::nullopt;
  const auto own = found->second.find(me);
  if (own == found->second.end()) return std::nullopt;
  return own->second.arrived;
}

void LockService::Impl::audit_loop() {
  while (!lifecycle.changed().wait_until(rt::now() + kAuditInterval,
                                         [&] { return lifecycle.ended(); })) {
    history.expire(rt::now());
    audit_own_wants();
    std::vector<Family> asked;
    for (const auto& [family, of_family] : wants)
      if (has_other_wants(family)) asked.push_back(family);
    for (Family family : asked) {
      check_asked(family);
      if (options.generation != 0) {
        if (store.is_suspect(family)) looked_over.erase(family);
        start_taking_over(family);
      }
      // Wants of a predecessor may have been granted since its records were taken over.
      const Entry* e = find(family);
      const bool strange =
          options.generation != 0 ? e && !e->held.none() : store.is_suspect(family);
      if (lifecycle.ended() || !strange) continue;
      Ref ref(*this, family);
      Work& w = ref.work();
      if (w.slot || ref.entry().stream_pending > 0) continue;
      Slot slot(w);
      audit_own_lock(ref.entry());
    }
  }
}

// Deletes wants under our name that no driver means.
void LockService::Impl::audit_own_wants() {
  std::vector<std::pair<Family, Revision>> stray;
  for (const auto& [family, of_family] : wants) {
    const auto own = of_family.find(me);
    if (own == of_family.end()) continue;
    const Entry* e = find(family);
    if (!e || !e->work || !e->work->want_meant) stray.emplace_back(family, own->second.modified);
  }
  for (const auto& [family, mod] : stray) {
    const Entry* e = find(family);
    if (e && e->work && e->work->want_meant) continue;
    store.delete_request_if_unchanged(family, mod);
  }
}

// Makes what stands under our name what memory means: one record of all that is held. (A late
// taking may have folded grants into a record that says more: so they are not counted on.) It goes
// through the commit stream: once, and in order with our releases.
void LockService::Impl::audit_own_lock(Entry& e) {
  const auto found = store.read_own_records(e.family);
  if (!found || e.stream_pending > 0) return;
  LockModes recorded;
  bool meant = true;
  std::vector<std::string> strays;
  for (const auto& [key, id, record] : *found) {
    const auto known = [&](const std::vector<std::uint64_t>& serials) {
      return std::find(serials.begin(), serials.end(), id.serial) != serials.end();
    };
    if (id.serial == kMarksSerial) continue;
    if (id.serial == 0) {
      if (record) recorded = record->modes;
    } else if (!known(e.grants) && (!e.work || !known(e.work->issued))) {
      meant = false;  // what may yet be accepted stays
      strays.push_back(key);
    }
  }
  if (meant && recorded == e.recorded) return;
  ETCFS_LOG_INFO("a lock record stands that is not meant; putting it right",
                 field("family", e.family.v), field("node", me.node));
  rewrite_record(e, e.held, std::move(strays));
}

}  // namespace etcfs::cluster
