// Removes what dead epochs have left under lock/ and want/, so that the first taking of such a
// family is again one transaction and walking ahead finds it free. Safe without a compare: nobody
// writes the key of a dead epoch again. Records with in-place marks stay until they mean nothing
// any more.
#include "base/log.h"
#include "cluster/lock_service_impl.h"
#include "meta/paged_range.h"

namespace etcfs::cluster {

namespace {
constexpr std::int64_t kPage = 1000;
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
  for (const auto& [family, of_family] : wants)
    for (const auto& [id, want] : of_family)
      if (!holders.is_live(id)) keys_void.push_back(keys.want(family, id.node, id.epoch));
  const std::string prefix = keys.all("lock"), end = meta::prefix_end(prefix);
  meta::PagedRange pages({prefix, end, kPage});
  std::size_t removed = 0;
  bool marks = false;
  marks_over = Time::max();
  while (!lifecycle.ended()) {
    const auto page = kv.range(pages.request(), Revision{}, rt::now() + 5s);
    if (!page) return false;
    for (const meta::KeyValue& found : page->kvs) {
      const auto id = keys.parse_lock(found.key);
      if (!id || holders.is_live({id->node, id->epoch})) continue;
      const auto record = meta::decode_lock(found.value);
      if (!record) continue;
      const Time over = record->in_place.empty() ? Time{}
                                                 : membership.writes_over_at(
                                                       id->node, id->epoch, options.in_place_grace);
      if (over > rt::now()) {
        marks_over = std::min(marks_over, over);
        continue;
      }
      marks = marks || !record->in_place.empty();
      keys_void.push_back(found.key);
    }
    // With the marks goes the reason to flush for whoever takes the files next.
    if (std::exchange(marks, false) && client && !client->settle_late_writes()) return false;
    removed += keys_void.size();
    if (!remove_void(std::move(keys_void))) return false;
    keys_void.clear();
    pages.advance(*page);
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
  for (std::size_t at = 0; at < keys_void.size() && !lifecycle.ended();) {
    meta::Txn txn;
    txn.compares.push_back(guard.compare());
    txn.failure.emplace_back(guard.read());
    for (; at < keys_void.size() && txn.success.size() < most; ++at)
      txn.success.emplace_back(meta::DeleteOp{std::move(keys_void[at]), {}});
    const meta::TxnOutcome outcome = kv.txn(txn, rt::now() + kLockTxnDeadline);
    if (!outcome.done()) return false;
    if (!outcome.reply.succeeded) return check_epoch(outcome.reply.ops.at(0));
  }
  return true;
}

}  // namespace etcfs::cluster
