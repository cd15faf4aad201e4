// The part of Space that asks etcd: reading the arenas' records, claiming an arena, loading its
// map.
//
// A claim is a guarded transaction outside the stream. Its outcome may be unknown; it is simply
// tried again with the same compare: either this try is the one that is applied, or the compare
// fails and the failure branch shows who has the arena, which may be us by the earlier try. A try
// that arrives late finds another mod_revision. One that was given up unresolved (shutdown, or this
// process is killed) leaves an arena under our epoch; it is found by the next search, or by a
// successor.
#include <utility>

#include "block/space_impl.h"
#include "meta/paged_range.h"

namespace etcfs::block {
namespace {

using log::field;

}  // namespace

// --- the calls

std::uint64_t Space::overwrite_reserve() const {
  return impl_->restoring ? 0 : overwrite_reserve_blocks(impl_->geometry.fs_blocks());
}

void Space::restored() {
  impl_->restoring = false;
  impl_->wakeup.signal();
}

void Space::give_back() {
  Impl& s = *impl_;
  s.frees.rename_held_keys();
  s.merge_freed();
  s.queue.erase_own_keys();
  s.session.stop();
  s.wakeup.signal();
  const auto locked = s.ownership.lock();  // a claim under way has been given up or has ended
  if (s.stream.fenced()) return;
  s.frees.rename_held_keys();
  while (!s.allocator.arenas().empty()) {
    const OwnedArena& arena = s.allocator.arenas().begin()->second;
    if (arena.map.wholly_free()) (void)s.discard_free(arena);
    s.ownership.release(arena.number);
  }
}

}  // namespace etcfs::block
