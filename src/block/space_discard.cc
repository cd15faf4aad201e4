// Discard: the device is told of arenas that hold nothing. Only of whole ones, and only while they
// are ours and closed: so nobody can allocate there, and a discard that is still under way when its
// node dies is covered by the quarantine, like a write.
#include "block/space_impl.h"

namespace etcfs::block {
namespace {

using log::field;
constexpr Nanos kTrimPatience = 2s;  // with what is under way in an arena of ours

}  // namespace

void Space::set_discard(std::function<Result<void>(DeviceRange)> discard) {
  impl_->discard = std::move(discard);
}

// A device that cannot do it is not asked again.
Result<void> Space::Impl::discard_free(const OwnedArena& arena) {
  if (!discard) return Reason::kNotSupported;
  if (stream.fenced()) return Reason::kFenced;
  if (geometry.wrong_device()) return Reason::kWrongDevice;
  if (arena.damaged) return Reason::kCorrupt;
  ETCFS_ASSERT(arena.map.wholly_free() && arena.writes == 0);
  DeviceRange range = arena.map.span();
  if (range.block < kIdentityBlocks) {
    range.blocks -= kIdentityBlocks - range.block;
    range.block = kIdentityBlocks;
  }
  const Result<void> done = discard(range);
  ++device_changes;
  if (!done)
    ETCFS_LOG_WARN("the device did not discard", field("reason", reason_name(done.error())));
  if (!done && done.error() == Reason::kNotSupported) discard = nullptr;
  return done;
}

Result<std::uint64_t> Space::trim() {
  Impl& s = *impl_;
  if (!s.discard) return Reason::kNotSupported;
  {
    const auto locked = s.ownership.lock();
    ETCFS_CHECK(s.directory.refresh());
  }
  std::uint64_t blocks = 0;
  for (std::uint32_t n = 0; n < s.directory.records().size(); ++n) {
    ETCFS_TRY(const std::uint64_t more, s.trim_one(ArenaNo{n}));
    blocks += more;
  }
  return blocks;
}

Result<std::uint64_t> Space::Impl::trim_one(ArenaNo n) {
  const auto locked = ownership.lock();
  ETCFS_CHECK(session.usable());
  if (!queue.may_claim()) return 0;  // somebody needs the space now
  if (!allocator.find(n)) {
    if (directory.free_blocks(n) != geometry.capacity(n) || !ownership.claimable(n)) return 0;
    ETCFS_TRY(const bool got, ownership.claim(n));
    if (!got) return 0;
  }
  const OwnedArena& arena = *allocator.find(n);
  const std::uint64_t blocks = arena.map.free_blocks();
  if (arena.damaged || !arena.map.wholly_free()) return 0;
  if (!arena.closed()) {
    if (!allocator.has_spare(blocks)) return 0;
    allocator.close(n);
  }
  for (const Time until = rt::now() + kTrimPatience; !may_go(arena); rt::sleep_for(5ms)) {
    ETCFS_CHECK(session.usable());
    if (rt::now() >= until) return 0;
  }
  ETCFS_CHECK(discard_free(arena));
  ownership.release(arena.number);
  return blocks;
}

}  // namespace etcfs::block
