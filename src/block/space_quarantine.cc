// Arenas whose records disagree. Their map may show blocks of files as free, so no node allocates
// or discards there until fsck has rebuilt it.
//
// The disagreement itself is the stored state: a node that claims such an arena finds that summary
// and map differ, and releases it unchanged.
#include "base/metrics.h"
#include "block/space_impl.h"

namespace etcfs::block {

// Reservations that counted on the arena lose their blocks. Their holders call reserve(0) before
// they allocate, which claims other arenas or requests them from other nodes.
void Space::Impl::quarantine(meta::Step& step, const OwnedArena& arena) {
  allocator.mark_damaged(arena.number);
  put_summary(step, arena);
  wakeup.signal();
}

void Space::Impl::release_damaged() {
  if (directory.damaged().empty() || restoring) return;
  const Locked lock(claim_mu);
  for (const ArenaNo n : directory.damaged()) {
    const OwnedArena* arena = allocator.find(n);
    if (arena != nullptr && arena->damaged && may_go(*arena)) append_give_back(*arena);
  }
}

Result<void> Space::quarantine(ArenaNo n) {
  Impl& s = *impl_;
  if (n.v >= s.directory.records().size()) return Reason::kInvalid;
  const DeviceRange span = s.geometry.span(n);
  if (!s.directory.damaged().contains(n)) ETCFS_CHECK(request_arenas({&span, 1}));
  if (s.allocator.find(n) == nullptr && !s.directory.damaged().contains(n)) return Reason::kBusy;
  s.directory.report_damage(n, "a file has blocks that the map shows as free");
  if (const OwnedArena* arena = s.allocator.find(n)) {
    meta::Step step;
    s.quarantine(step, *arena);
    s.stream.append(std::move(step));
  }
  return s.stream.sync();
}

}  // namespace etcfs::block
