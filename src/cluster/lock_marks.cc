// In-place marks (docs/protocol/fencing.md): which files of a family their holder may be
// overwriting where they are. Before the first such write of a tenure the mark is committed;
// whoever takes the file over from a dead epoch waits until no such write can arrive any more.
//
// The marks of a holder are a key of their own beside its record, changed by steps of the commit
// stream only. So they need not be kept in step with takings, which go beside the stream, and a
// mark is never lost by one.
#include <algorithm>

#include "base/log.h"
#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

// Files that a dead epoch may still be writing to, and until when.
LockService::Impl::LateWrites LockService::Impl::late_writes(const FamilyView& view) const {
  LateWrites late;
  const Time now = rt::now();
  for (const auto& [id, lock] : view.records) {
    if (lock.in_place.none() || id.holder == me || holders.is_live(id.holder)) continue;
    const Time over =
        membership.writes_over_at(id.holder.node, id.holder.epoch, options.in_place_grace);
    if (over <= now) continue;
    late.files = merge(late.files, lock.in_place);
    late.until = std::min(late.until, over);
  }
  return late;
}

LockModes LockService::Impl::without(LockModes target, const FileModes& late) {
  target.files = FileModes::combine(target.files, late, [](LockMode t, LockMode l) {
    return l == LockMode::kNone ? t : LockMode::kNone;
  });
  return target;
}

}  // namespace etcfs::cluster
