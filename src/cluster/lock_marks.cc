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

namespace {
// Commits for one family; with the next one all that is held exclusively is marked. So a database
// of thousands of files costs no more, nor one that makes a new journal for each transaction, and
// its heirs wait once for all of them.
constexpr std::size_t kMostMarkings = 8;

FileModes exclusive_part(const FileModes& files, const FileModes& of) {
  return FileModes::combine(files, of, [](LockMode a, LockMode b) {
    return a == LockMode::kExclusive && b == LockMode::kExclusive ? a : LockMode::kNone;
  });
}
}  // namespace

// What is given up is not overwritten any more: it has been written back and flushed.
void LockService::Impl::trim_marks(meta::Step& step, Entry& e, const LockModes& keep) {
  if (e.marks.none()) {  // a predecessor's may stand
    if (options.generation != 0) store.stage_marks(step, e.family, {});
    return;
  }
  FileModes left = exclusive_part(e.marks, keep.files);
  if (left == e.marks) return;
  e.marks = std::move(left);
  store.stage_marks(step, e.family, e.marks);
}

Result<void> LockService::mark_in_place(std::span<const Ino> files) {
  rt::assert_in_fiber();
  Impl& s = *impl_;
  StepNo last;
  for (Ino ino : files) {
    Impl::Entry* e = s.find(ino.family());
    if (!e || e->held.files.at(ino.index()) != LockMode::kExclusive) return Reason::kRetry;
    if (e->marks.at(ino.index()) != LockMode::kExclusive) {
      if (e->marks.none()) e->markings = 0;
      e->marks = e->markings++ < kMostMarkings
                     ? merge(e->marks, FileModes::one(ino.index(), LockMode::kExclusive))
                     : exclusive_part(e->held.files, e->held.files);
      meta::Step step;
      s.store.stage_marks(step, e->family, e->marks);
      e->marked = s.stream.append(std::move(step));
      ++s.counters.marks;
    }
    last = std::max(last, e->marked);
  }
  return s.stream.wait_committed(last);
}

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

// Leaves out whoever waits for a file of these; the others need not wait with it.
LockModes LockService::Impl::wish_besides(const Entry& e, const Work& w,
                                          const FileModes& late) const {
  LockModes wish;
  for (const Waiter* waiter : w.waiters) {
    if (waiter->done) continue;
    const LockModes needed = missing(e.held, waiter->need);
    if (!conflict(needed.files, late)) wish = merge(wish, needed);
  }
  return wish;
}

LockModes LockService::Impl::without(LockModes target, const FileModes& late) {
  target.files = FileModes::combine(target.files, late, [](LockMode t, LockMode l) {
    return l == LockMode::kNone ? t : LockMode::kNone;
  });
  return target;
}

}  // namespace etcfs::cluster
