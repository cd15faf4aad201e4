// Arenas whose records disagree. Their map may show blocks of files as free, so no node allocates
// or discards there until fsck has rebuilt it.
//
// The disagreement itself is the stored state: a node that claims such an arena finds that summary
// and map differ, and releases it unchanged.
#include "base/metrics.h"
#include "block/space_impl.h"

namespace etcfs::block {

void Space::Impl::report_broken(ArenaNo n, std::string_view problem) {
  if (!broken.insert(n).second) return;
  metrics::set(metrics::Gauge::kQuarantinedArenas, broken.size());
  ETCFS_LOG_ERROR("arena quarantined; unmount all nodes and run etcfsctl fsck --repair",
                  log::field("key", keys.arena(n)), log::field("map", keys.arena_map(n)),
                  log::field("problem", problem));
}

// Reservations may count on the arena's free blocks. It then stays open until others replace them,
// as the allocator's last choice, and GuardedDevice refuses to write to it.
void Space::Impl::quarantine(ArenaNo n) {
  report_broken(n, "a file has blocks that the map shows as free");
  Owned* arena = find(n);
  if (arena == nullptr) return;
  arena->damaged = arena->emptying = true;
  if (!arena->closing && free - reserved >= arena->map.free_blocks()) close(*arena);
  poke();
}

void Space::Impl::release_damaged() {
  if (broken.empty() || restoring) return;
  const Locked lock(claim_mu);
  for (const ArenaNo n : broken) {
    Owned* arena = find(n);
    if (arena == nullptr || !arena->damaged) continue;
    while (!arena->closing && free - reserved < arena->map.free_blocks()) {
      const Result<bool> claimed = claim_any();
      if (!claimed || !*claimed) return;
    }
    if (!arena->closing) close(*arena);
    if (may_go(*arena)) append_give_back(*arena);
  }
}

bool Space::Impl::in_damaged_arena(DeviceRange range) const {
  if (broken.empty()) return false;
  bool any = false;
  each_piece({&range, 1}, [&](ArenaNo n, DeviceRange) {
    any = any || (find(n) != nullptr && find(n)->damaged);
  });
  return any;
}

Result<void> Space::quarantine(ArenaNo n) {
  Impl& s = *impl_;
  if (n.v >= s.records.size()) return Reason::kInvalid;
  const DeviceRange span = arena_span(s.super, n);
  if (!s.broken.contains(n)) ETCFS_CHECK(request_arenas({&span, 1}));
  if (s.find(n) == nullptr && !s.broken.contains(n)) return Reason::kBusy;
  s.quarantine(n);
  return {};
}

}  // namespace etcfs::block
