#include "block/space/run_supplier.h"

namespace etcfs::block {
namespace {

constexpr Nanos kDemandMemory = 10s, kExhaustedDelay = 10s;
constexpr Nanos kMaxRunWait = 200ms;  // a suspension may be waiting for the write

}  // namespace

bool RunSupplier::lacks_runs(std::uint64_t margin) const {
  for (std::size_t i = 0; i < exhausted_until_.size(); ++i)
    if (allocator_.contiguous_blocks()[i] < allocator_.reserved_blocks() + margin &&
        exhausted_until_[i] <= rt::now() && rt::now() < wanted_until_)
      return true;
  return false;
}

void RunSupplier::note_request(std::uint64_t blocks) {
  // Writeback joins small writes.
  if (std::max(blocks, allocator_.reserved_blocks()) < kLargeRequestBlocks) return;
  wanted_until_ = rt::now() + kDemandMemory;
  if (lacks_runs(margin())) wakeup_.signal();
}

// Each claim renews the patience, so that a huge request gets all of its arenas.
void RunSupplier::await_runs() {
  while (lacks_runs(0) && queue_.may_claim() && no_wait_until_ <= rt::now() &&
         ownership_.find_emptiest(least_free()))
    if (!attempted_.wait_until(rt::now() + kMaxRunWait))
      no_wait_until_ = rt::now() + kExhaustedDelay;
}

bool RunSupplier::needs(const OwnedArena& arena) const {
  const std::uint64_t blocks = arena.map.contiguous_blocks().back();
  return blocks > 0 && lacks_runs(margin() + blocks);
}

void RunSupplier::supply() {
  if (lacks_runs(margin()) && queue_.may_claim()) {
    const auto locked = ownership_.lock();
    if (!lacks_runs(margin())) return attempted_.notify_all();
    if (!ownership_.find_emptiest(geometry_.arena_blocks()) &&
        directory_.refreshed_at() + kExhaustedDelay <= rt::now())
      (void)directory_.refresh();
    const std::optional<ArenaNo> n = ownership_.claim_emptiest(least_free()).value_or({});
    const ContiguousBlocks gain =
        n ? allocator_.find(*n)->map.contiguous_blocks() : ContiguousBlocks{};
    for (std::size_t i = 0; i < gain.size(); ++i)
      if (gain[i] < least_free() / 4 && queue_.may_claim())
        exhausted_until_[i] = rt::now() + kExhaustedDelay;
    wakeup_.signal();
  }
  attempted_.notify_all();
}

}  // namespace etcfs::block
