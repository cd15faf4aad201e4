// Arenas whose records disagree. Their map may show blocks of files as free, so no node allocates
// or discards there until fsck has rebuilt it.
//
// The disagreement itself is the stored state: a node that claims such an arena finds that summary
// and map differ, and releases it unchanged.
#include "base/metrics.h"
#include "block/space_impl.h"

namespace etcfs::block {

void Space::Impl::release_damaged() {
  if (directory.damaged().empty() || restoring) return;
  const auto locked = ownership.lock();
  for (const ArenaNo n : directory.damaged()) {
    const OwnedArena* arena = allocator.find(n);
    if (arena != nullptr && arena->damaged && may_go(*arena)) ownership.release(arena->number);
  }
}

}  // namespace etcfs::block
