#include "block/space/discarder.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "rt/pacer.h"

namespace etcfs::block {
namespace {

constexpr Nanos kDiscardDelay = 2s;  // blocks that are reused at once need no discard
constexpr Nanos kDiscardTurn = 250ms;
constexpr std::uint64_t kMaxDiscardBlocks = 256 * kMiB / kBlockBytes;

}  // namespace

void Discarder::enable(Discard discard, std::uint64_t unit_blocks) {
  ETCFS_ASSERT(geometry_.arena_blocks() % unit_blocks == 0);
  discard_ = std::move(discard);
  unit_blocks_ = unit_blocks;
  allocator_.on_free([this](DeviceRange part) { note_free(part); });
}

void Discarder::note_free(DeviceRange part) {
  if (!enabled()) return;
  for (std::uint64_t unit = part.block / unit_blocks_; unit * unit_blocks_ < part.end(); ++unit)
    units_[unit] = rt::now();
}

Result<std::uint64_t> Discarder::discard_due(const std::function<bool()>& in_the_way) {
  const Time start = rt::now();
  return discard_units({0, geometry_.visible_blocks()}, start - kDiscardDelay,
                       [&] { return rt::now() >= start + kDiscardTurn || in_the_way(); });
}

Result<std::uint64_t> Discarder::discard_arena(ArenaNo n) {
  return discard_units(geometry_.visible_span(n), Time::max(), [] { return false; });
}

Result<std::uint64_t> Discarder::discard_units(DeviceRange within, Time noted_by,
                                               const std::function<bool()>& stop) {
  std::uint64_t blocks = 0;
  rt::Pacer pacer;
  auto next = units_.lower_bound(within.block / unit_blocks_);
  while (next != units_.end() && next->first * unit_blocks_ < within.end() && !stop()) {
    pacer.step();  // other fibers only add units
    const DeviceRange run = take_run(next, noted_by);
    if (run.blocks == 0) continue;
    ETCFS_CHECK(discard(run));
    blocks += run.blocks;
    next = units_.lower_bound((run.end() - 1) / unit_blocks_ + 1);
  }
  return blocks;
}

// Without the identity block, and without what lies beyond the end of the device.
DeviceRange Discarder::blocks_of_unit(std::uint64_t unit) const {
  const std::uint64_t first = std::max(unit * unit_blocks_, kIdentityBlocks);
  const std::uint64_t end = std::min((unit + 1) * unit_blocks_, geometry_.visible_blocks());
  return {first, end - std::min(first, end)};
}

// A run takes at most half of the spare blocks, so that writers do not wait for the device.
DeviceRange Discarder::take_run(Units::iterator& next, Time noted_by) {
  DeviceRange run;
  for (; next != units_.end(); next = units_.erase(next)) {
    const DeviceRange unit = blocks_of_unit(next->first);
    const ArenaNo n = geometry_.arena_of(unit.block);
    const bool follows = run.end() == unit.block && geometry_.arena_of(run.block) == n;
    if (run.blocks > 0 && (!follows || run.blocks >= kMaxDiscardBlocks)) break;
    if (unit.blocks == 0 || !allocator_.is_discardable(unit)) {
      next = units_.erase(next);
      break;
    }
    const bool spare =
        allocator_.find(n)->closed() || allocator_.has_spare(2 * run.blocks + unit.blocks);
    if (!spare || next->second > noted_by) {
      if (run.blocks == 0) ++next;
      break;
    }
    run = {run.blocks == 0 ? unit.block : run.block, run.blocks + unit.blocks};
  }
  return run;
}

Result<void> Discarder::discard(DeviceRange run) {
  if (session_.stream().fenced()) return Reason::kFenced;
  if (geometry_.wrong_device()) return Reason::kWrongDevice;
  allocator_.begin_discard(run);
  const Result<void> done = discard_(run);
  allocator_.end_discard(run);
  ++completed_;
  if (done) return done;
  ETCFS_LOG_WARN("device discard failed", log::field("reason", reason_name(done.error())));
  if (done.error() == Reason::kNotSupported) {
    discard_ = nullptr;
    units_.clear();
  }
  return done;
}

}  // namespace etcfs::block
