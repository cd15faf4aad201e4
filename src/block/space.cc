// The part of Space that never waits: promises, allocation, publication and release. Every function
// here runs without a blocking call, so what it changes in memory and what it adds to the step are
// one.
//
// Crash consequences: allocated blocks exist in memory only, so a crash frees them; published and
// freed ones are in the step that refers to or drops them, so they are never lost or shared.
#include "block/space.h"

#include <algorithm>

#include "base/assert.h"
#include "base/log.h"
#include "block/space_impl.h"

namespace etcfs::block {
namespace {

using log::field;

}  // namespace

Space::Impl::Impl(meta::Kv& kv_in, const meta::Keys& keys_in, const meta::Guard& guard_in,
                  meta::CommitStream& stream_in, meta::Super super_in)
    : kv(kv_in),
      keys(keys_in),
      guard(guard_in),
      stream(stream_in),

      session(kv, keys, guard, stream),
      geometry(std::move(super_in)) {}

Space::Impl::~Impl() {
  if (group) group->kill();
}

// --- size

void Space::resize(std::uint64_t fs_blocks, std::uint64_t device_blocks) {
  impl_->geometry.set_device_blocks(device_blocks);
  impl_->ownership.grow(fs_blocks);
}

void Space::set_nodes(std::function<bool(const NodeName&, Epoch)> is_current) {
  impl_->session.set_liveness(std::move(is_current));
}
void Space::set_writer(std::function<void()> hurry, std::function<bool(DeviceRange)> overwriting,
                       std::function<bool()> truncating) {
  impl_->writer.attach({std::move(hurry), std::move(overwriting), std::move(truncating)});
}

void Space::set_device_wrong(bool wrong) { impl_->geometry.set_wrong_device(wrong); }

// --- promises

Result<void> Space::reserve(std::uint64_t blocks) {
  Impl& s = *impl_;
  if (s.geometry.wrong_device()) return Reason::kWrongDevice;
  if (!s.allocator.try_reserve(blocks))
    return s.requester.reserve(blocks, SpaceRequester::From::kAnyNode);
  s.wake_if_low();
  return {};
}

bool Space::reserve_spare(std::uint64_t blocks) {
  BlockAllocator& allocator = impl_->allocator;
  return !impl_->geometry.wrong_device() &&
         allocator.has_spare(allocator.low_watermark() / 2 + blocks) &&
         allocator.try_reserve(blocks);
}

void Space::unreserve(std::uint64_t blocks) { impl_->allocator.unreserve(blocks); }

// --- allocation

std::vector<DeviceRange> Space::allocate(std::uint64_t blocks, std::uint64_t near) {
  std::vector<DeviceRange> ranges = impl_->allocator.allocate(blocks, near);
  impl_->wake_if_low();
  return ranges;
}

void Space::abandon(std::span<const DeviceRange> ranges) { impl_->frees.abandon(ranges); }

void Space::unallocate(std::span<const DeviceRange> ranges) { impl_->allocator.unallocate(ranges); }

// --- steps

void Space::publish(meta::Step& step, std::span<const DeviceRange> ranges) {
  impl_->maps.publish(step, ranges);
}

void Space::release(meta::Step& step, std::span<const DeviceRange> ranges) {
  for (const ArenaNo n : impl_->frees.free(step, ranges)) impl_->ownership.note_freed_key(n);
}

void Space::set_unwritten(DeviceRange range, bool unwritten) {
  impl_->allocator.set_unwritten(range, unwritten);
}

void Space::note_unwritten(std::span<const meta::Extent> extents) {
  for (const meta::Extent& e : extents)
    if (e.unwritten()) set_unwritten({e.device_block, e.blocks}, true);
}

std::size_t Space::keys_touched(std::span<const DeviceRange> ranges) const {
  return impl_->maps.keys_touched(ranges);
}

// --- coming back

Space::ReadGuard::ReadGuard(Space& space) : space_(space), ticket_(space.impl_->frees.begin_io()) {}
Space::ReadGuard::~ReadGuard() { space_.impl_->frees.end_io(ticket_); }

// --- what is ours

bool Space::owns(DeviceRange range) const {
  return impl_->allocator.may_overwrite(range, BlockAllocator::Data::kNew);
}
bool Space::may_write(DeviceRange range) const {
  return impl_->allocator.may_overwrite(range, BlockAllocator::Data::kBuffered);
}

std::uint64_t Space::reserved_blocks() const { return impl_->allocator.reserved_blocks(); }
std::uint64_t Space::allocated_unpublished_blocks() const {
  return impl_->allocator.unpublished_blocks();
}
std::uint64_t Space::device_changes() const {
  return impl_->device_changes + impl_->allocator.completed_writes();
}
std::size_t Space::owned_arenas() const { return impl_->allocator.arenas().size(); }

Space::Space(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
             meta::CommitStream& stream, meta::Super super)
    : impl_(std::make_unique<Impl>(kv, keys, guard, stream, std::move(super))) {}

Space::~Space() = default;

// --- GuardedDevice

Result<void> GuardedDevice::read(std::uint64_t block, std::span<std::byte> into) {
  Result<void> result = device_.read(block << kBlockShift, into);
  if (result || result.error() != Reason::kInvalid) return result;
  // Behind the end of the device as it was seen last: another node may use what has been added.
  if (device_.poll_size()) result = device_.read(block << kBlockShift, into);
  if (!result && result.error() == Reason::kInvalid)
    return block < space_.impl_->geometry.fs_blocks() ? Reason::kWrongDevice : Reason::kCorrupt;
  return result;
}

Result<void> GuardedDevice::write(std::uint64_t block,
                                  std::span<const std::span<const std::byte>> pieces,
                                  const WriteOptions& options) {
  std::uint64_t bytes = 0;
  for (const auto& p : pieces) bytes += p.size();
  if (bytes == 0) return {};
  Space::Impl& s = *space_.impl_;
  if (s.session.stream().fenced()) return Reason::kFenced;
  if (s.geometry.wrong_device()) return Reason::kWrongDevice;
  const DeviceRange range{block, blocks_of(bytes)};
  ETCFS_ASSERT(range.block >= kIdentityBlocks && range.end() <= s.geometry.visible_blocks());
  if (s.allocator.is_damaged(range)) return Reason::kIo;
  s.allocator.begin_write(range);
  const struct InFlight {
    BlockAllocator& allocator;
    DeviceRange range;
    ~InFlight() { allocator.end_write(range); }
  } in_flight{s.allocator, range};
  return device_.write(block << kBlockShift, pieces, options);
}

bool Space::has_published(DeviceRange range) const {
  return owns(range) && impl_->allocator.is_published(range);
}

std::uint64_t Space::unreserved_blocks() const { return impl_->allocator.spare_blocks(); }

std::uint64_t Space::stop_emptying() { return impl_->allocator.stop_evacuating(); }

DeviceRange Space::emptied_part(DeviceRange range) const {
  DeviceRange found;
  impl_->geometry.for_each_part({&range, 1}, [&](ArenaNo n, DeviceRange part) {
    const OwnedArena* arena = impl_->allocator.find(n);
    if (found.blocks == 0 && arena && arena->evacuating) found = part;
  });
  return found;
}

Result<SpaceTotals> Space::totals() { return impl_->directory.totals(); }

Result<SpaceTotals> Space::cached_totals() const { return impl_->directory.cached_totals(); }

Result<bool> Space::cluster_has_free(std::uint64_t blocks) {
  return impl_->directory.cluster_has_free(blocks);
}

bool Space::pieces_scarce(std::uint64_t one_in) const {
  return impl_->directory.empty_arenas() * one_in < impl_->geometry.arena_count();
}

Result<void> Space::quarantine(ArenaNo n) {
  Impl& s = *impl_;
  if (!s.geometry.exists(n)) return Reason::kInvalid;
  const DeviceRange span = s.geometry.span(n);
  if (!s.directory.damaged().contains(n)) ETCFS_CHECK(request_arenas({&span, 1}));
  if (!s.allocator.find(n) && !s.directory.damaged().contains(n)) return Reason::kBusy;
  s.directory.report_damage(n, kUsedBlocksShownFree);
  if (s.allocator.find(n)) {
    meta::Step step;
    s.maps.quarantine(step, n);
    s.session.stream().append(std::move(step));
  }
  return s.session.stream().sync();
}

void Space::continue_epoch(std::uint64_t generation) {
  impl_->frees.set_generation(generation);
  impl_->restoring = generation != 0;
}

void Space::Impl::dispatch(const meta::WatchBatch& batch) {
  bool any = false;
  for (const meta::WatchEvent& event : batch.events) {
    const auto freed = session.keys().parse_freed(event.kv.key);
    if (freed ? inbox.apply(freed->arena, event) : queue.apply(event)) any = true;
  }
  if (any) wakeup.signal();
}

Result<bool> Space::take_over(std::span<const DeviceRange> ranges) {
  return impl_->ownership.take_over(ranges);
}

Result<void> Space::start(std::span<const Epoch> proven_dead) {
  Impl& s = *impl_;
  s.directory.set_ended_epochs(proven_dead);
  ETCFS_CHECK(s.start_watch());
  const auto locked = s.ownership.lock();
  ETCFS_CHECK(s.ownership.recover());
  ETCFS_CHECK(s.frees.adopt_held_keys());
  s.queue.erase_own_keys();
  s.group.emplace(rt::Runtime::current(), "space");
  s.wakeup.signal();  // claims the first arena
  s.group->spawn([&s] { s.background(); });
  return {};
}

Result<std::uint64_t> Space::start_emptying(unsigned percent) {
  Impl& s = *impl_;
  if (s.restoring || s.geometry.wrong_device()) return 0;
  return start_evacuation(s.geometry, s.allocator, s.directory, s.queue, s.ownership, percent);
}

Result<void> Space::reserve_without_asking(std::uint64_t blocks, std::uint64_t headroom) {
  Impl& s = *impl_;
  if (s.geometry.wrong_device()) return Reason::kWrongDevice;
  if (!s.allocator.try_reserve(blocks + headroom))
    ETCFS_CHECK(s.requester.reserve(blocks + headroom, SpaceRequester::From::kUnownedArenas));
  s.allocator.unreserve(headroom);
  s.wake_if_low();
  return {};
}

Result<void> Space::commit_pending_frees() { return impl_->requester.commit_pending_frees(); }

Result<void> Space::request_arenas(std::span<const DeviceRange> ranges) {
  return impl_->requester.request_arenas(ranges);
}

void Space::set_members(std::function<std::map<NodeName, Epoch>()> members) {
  impl_->requester.set_members(std::move(members));
}

Space::PendingFree::PendingFree(Space& space) : space_(space) {
  space_.impl_->writer.begin_deletion();
}

Space::PendingFree::~PendingFree() { space_.impl_->writer.end_deletion(); }

}  // namespace etcfs::block
