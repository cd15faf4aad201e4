// Removes what dead epochs have left under lock/ and want/, so that the first taking of such a
// family is again one transaction and walking ahead finds it free. Safe without a compare: nobody
// writes the key of a dead epoch again. Records with in-place marks stay until they mean nothing
// any more.
#include "base/log.h"
#include "cluster/lock_service_impl.h"
#include "meta/paged_range.h"

namespace etcfs::cluster {

namespace {
constexpr Nanos kPagePause = 2ms;  // the sweep is nobody's hurry
constexpr Nanos kSettle = 500ms;  // after an epoch was raised; jittered, so that one node does most
}  // namespace

void LockService::Impl::janitor_loop() {
  while (true) {
    const auto due = [&] { return lifecycle.ended() || sweep_due; };
    if (marks_over == Time::max())
      lifecycle.changed().wait(due);
    else
      lifecycle.changed().wait_until(marks_over, due);
    const Nanos delay = kSettle + Nanos(rt::Runtime::current().random_below(2 * kSettle.count()));
    if (lifecycle.changed().wait_until(rt::now() + delay, [&] { return lifecycle.ended(); }))
      return;
    sweep_due = false;
    if (!sweep() && !lifecycle.ended()) sweep_due = true;
  }
}

// One pass over lock/ and the mirror of want/. False: etcd did not answer; what is left stays.
bool LockService::Impl::sweep() {
  std::vector<std::string> keys_void;
  for (const auto& [family, of_family] : requests.all())
    for (const auto& [id, want] : of_family)
      if (!holders.is_live(id)) keys_void.push_back(store.request_key(family, id));
  meta::PagedRange pages = store.begin_scan();
  std::size_t removed = 0;
  bool marks = false;
  marks_over = Time::max();
  while (!lifecycle.ended()) {
    const auto page = store.read_page(pages);
    if (!page) return false;
    for (const auto& [key, id, record] : *page) {
      if (!record || holders.is_live(id.holder)) continue;
      const Time over =
          record->in_place.none()
              ? Time{}
              : membership.writes_over_at(id.holder.node, id.holder.epoch, options.in_place_grace);
      if (over > rt::now()) {
        marks_over = std::min(marks_over, over);
        continue;
      }
      marks = marks || !record->in_place.none();
      keys_void.push_back(key);
    }
    // With the marks goes the reason to flush for whoever takes the files next.
    if (std::exchange(marks, false) && client && !client->settle_late_writes()) return false;
    removed += keys_void.size();
    if (!remove_void(std::move(keys_void))) return false;
    keys_void.clear();
    if (pages.done()) break;
    rt::sleep_for(kPagePause);
  }
  if (removed > 0)
    ETCFS_LOG_INFO("removed what dead epochs had left under lock/ and want/",
                   log::field("keys", removed));
  return true;
}

bool LockService::Impl::remove_void(std::vector<std::string> keys_void) {
  const std::size_t most = stream.limits().txn_ops / 2;
  for (std::size_t at = 0; at < keys_void.size() && !lifecycle.ended(); at += most)
    if (!store.delete_keys({&keys_void[at], std::min(most, keys_void.size() - at)})) return false;
  return true;
}

}  // namespace etcfs::cluster
