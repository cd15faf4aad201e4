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

// Each call may rely on a search that began after it; so a crowd on a full device searches once.
Result<void> Space::Impl::reserve_slow(std::uint64_t blocks, bool may_ask) {
  struct Collecting {
    std::uint64_t& sum;
    const std::uint64_t blocks;
    ~Collecting() { sum -= blocks; }
  } mine{collecting, blocks};
  collecting += blocks;
  const std::uint64_t call = ++calls;
  while (dry_up_to < call) {
    const auto locked = ownership.lock();
    ETCFS_CHECK(session.usable());
    if (geometry.wrong_device()) return Reason::kWrongDevice;
    if (allocator.try_reserve(blocks)) return {};
    if (queue.may_claim()) allocator.reopen_all();
    if (allocator.try_reserve(blocks)) return {};
    const std::uint64_t covered = calls;
    ETCFS_TRY(const bool got, ownership.claim_any());
    if (!got) dry_up_to = covered;
  }
  if (!may_ask) return allocator.try_reserve(blocks) ? Result<void>() : Reason::kNoSpace;
  Locked lock(ask_mu);
  if (allocator.try_reserve(blocks)) return {};
  if (asked_up_to >= call) return Reason::kNoSpace;
  const std::uint64_t covered = calls;
  ETCFS_TRY(const bool enough, ask(blocks));
  if (!enough) asked_up_to = covered;
  return allocator.try_reserve(blocks) ? Result<void>() : Reason::kNoSpace;
}

Result<void> Space::reserve_without_asking(std::uint64_t blocks, std::uint64_t headroom) {
  Impl& s = *impl_;
  if (s.geometry.wrong_device()) return Reason::kWrongDevice;
  if (!s.allocator.try_reserve(blocks + headroom))
    ETCFS_CHECK(s.reserve_slow(blocks + headroom, false));
  s.allocator.unreserve(headroom);
  if (s.allocator.running_low()) s.wakeup.signal();
  return {};
}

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
