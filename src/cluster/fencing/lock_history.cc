#include "cluster/fencing/lock_history.h"

#include <algorithm>

#include "meta/recovering_watch.h"
#include "rt/rt.h"

namespace etcfs::cluster {

Result<FileModes> file_locks_of_others(meta::Kv& kv, const meta::Keys& keys, const NodeName& self,
                                       Family family, Revision since, Time deadline) {
  if (since == Revision{}) return Reason::kCompacted;
  FileModes others;
  const auto add = [&](const meta::KeyValue& record) {
    const auto key = keys.parse_lock(record.key);
    if (key && key->node == self) return;
    const auto lock = meta::decode_lock(record.value);
    others = merge(others, lock ? FileModes::of(lock->files) : FileModes(LockMode::kExclusive));
  };
  const std::string prefix = keys.family_locks(family);
  const meta::RangeOp records{prefix, meta::prefix_end(prefix)};
  ETCFS_TRY(const meta::RangeReply then, kv.range(records, since, deadline));
  std::ranges::for_each(then.kvs, add);

  ETCFS_TRY(const meta::RangeReply now, kv.range(records, Revision{}, deadline));
  Revision newest;
  for (const meta::KeyValue& record : now.kvs) newest = std::max(newest, record.mod_revision);
  if (newest <= since) return Reason::kRetry;

  Revision seen;
  rt::Condition progress;
  const auto on_batch = [&](const meta::WatchBatch& batch) {
    for (const meta::WatchEvent& event : batch.events) {
      if (event.type == meta::WatchEvent::Type::kPut) add(event.kv);
      seen = event.kv.mod_revision;
    }
    progress.notify_all();
  };
  meta::RecoveringWatch watch(kv, records.key, records.end, on_batch,
                              [&] { progress.notify_all(); });
  ETCFS_CHECK(watch.resume_after(since, deadline));
  progress.wait_until(deadline, [&] { return seen >= newest || watch.stale(); });
  if (seen >= newest) return others;
  return watch.stale() ? Reason::kCompacted : Reason::kTimeout;
}

}  // namespace etcfs::cluster
