// Space connects the classes in block/space/ and runs their watch and background fiber.
// docs/architecture/allocation.md lists the job of each class.
#include "block/space.h"

#include "base/assert.h"
#include "base/log.h"
#include "block/overwrite_reserve.h"
#include "block/space/evacuation.h"
#include "block/space/snapshot_abort.h"
#include "block/space/space_impl.h"
#include "meta/schema/features.h"

namespace etcfs::block {

void Space::Impl::background() {
  constexpr Nanos kTick = 1s, kWatchRetry = 100ms;
  Time next_tick = rt::now() + kTick;
  while (true) {
    wakeup.wait_until(std::min(next_tick, watch_at.value_or(next_tick)));
    if (!session.usable()) return;
    throttle_watch();
    if (!watch_at && watch.stale() && !recover_watch()) {
      rt::sleep_for(kWatchRetry);
      wakeup.signal();
      continue;
    }
    if (!session.usable()) return;
    frees.rename_held_keys();
    merge_freed();
    if (!restoring) releaser.release_damaged();
    // A rejoin may need a lock whose holder waits for this node's free blocks.
    if (!resuming()) releaser.serve_request();
    ownership.claim_unmerged();
    ownership.claim_to_watermark();
    runs.supply();
    if (!restoring) releaser.release_inherited();
    if (maps.needs_compaction()) {
      const auto locked = ownership.lock();
      maps.compact();
    }
    if (rt::now() < next_tick) continue;
    next_tick = rt::now() + kTick;
    allocator.tick();
    if (inbox.expire_held_keys()) wakeup.signal();
    if (restoring) continue;
    if (!read_only()) (void)ownership.find_unmerged();
    const auto locked = ownership.lock();
    (void)discarder.discard_due(
        [this] { return requester.awaited_blocks() > 0 || queue.head() || !session.usable(); });
    releaser.release_idle(requester.awaited_blocks(),
                          [this](const OwnedArena& arena) { return runs.needs(arena); });
  }
}

// If the watch does not resume, it stays stale and is recovered.
void Space::Impl::throttle_watch() {
  if (allocator.running_low()) throttle.note_shortage(rt::now());
  if (watch_at && rt::now() >= *watch_at) {
    watch_at.reset();
    (void)watch.resume_after(delivered, SpaceSession::deadline());
  } else if (!watch.stale() && throttle.is_busy(rt::now())) {
    watch.stop();
    watch_at = rt::now() + WatchThrottle::kPause;
  }
}

Result<void> Space::Impl::recover_watch() {
  const auto locked = ownership.lock();
  throttle = {};  // `delivered` is out of date until the next batch
  return watch.ensure(SpaceSession::deadline(), [this]() -> Result<void> {
    ETCFS_CHECK(queue.load());
    ETCFS_CHECK(inbox.reload_all());
    ETCFS_LOG_INFO("watch of freed blocks restarted");
    return {};
  });
}

void Space::Impl::dispatch(const meta::WatchBatch& batch) {
  bool any = false;
  for (const meta::WatchEvent& event : batch.events) {
    const auto freed = session.keys().parse_freed(event.kv.key);
    if (freed ? inbox.apply(freed->arena, event) : queue.apply(event)) any = true;
    if (!freed) throttle.note_shortage(rt::now());
    if (freed && ownership.inherited().contains(freed->arena))
      ownership.note_freed_key(freed->arena);
  }
  delivered = batch.revision;
  if (!batch.events.empty()) throttle.note_batch(rt::now());
  if (any || throttle.is_busy(rt::now())) wakeup.signal();
}

void Space::Impl::merge_freed() {
  const auto locked = ownership.lock();
  inbox.merge_all();
}

// --- Mount and unmount

Space::Space(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
             meta::CommitStream& stream, meta::Super super)
    : impl_(std::make_unique<Impl>(kv, keys, guard, stream, super)) {
  set_features(super.incompatible_features);
}

Space::~Space() = default;

void Space::set_nodes(std::function<bool(const NodeName&, Epoch)> is_current) {
  impl_->session.set_liveness(std::move(is_current));
}
void Space::set_members(std::function<std::map<NodeName, Epoch>()> members) {
  impl_->requester.set_members(std::move(members));
}
void Space::set_read_only(std::function<bool()> read_only) {
  impl_->read_only = std::move(read_only);
}
void Space::set_writer(std::function<void()> hurry, std::function<bool(DeviceRange)> overwriting,
                       std::function<bool()> truncating) {
  impl_->writer.attach({std::move(hurry), std::move(overwriting), std::move(truncating)});
}
void Space::set_discard(std::function<Result<void>(DeviceRange)> discard,
                        std::uint64_t unit_blocks) {
  impl_->discarder.enable(std::move(discard), unit_blocks);
}

void Space::continue_epoch(std::uint64_t generation) {
  impl_->frees.set_generation(generation);
  impl_->restoring = impl_->continues_epoch = generation != 0;
}

void Space::begin_rejoin(std::uint64_t needed_blocks) {
  impl_->restoring = true;
  impl_->releaser.hold_back(needed_blocks);
}

Result<void> Space::start(std::span<const Epoch> proven_dead) {
  Impl& s = *impl_;
  s.directory.set_ended_epochs(proven_dead);
  ETCFS_CHECK(s.watch.ensure(SpaceSession::deadline(), [&s] { return s.queue.load(); }));
  const auto locked = s.ownership.lock();
  ETCFS_CHECK(s.ownership.recover());
  ETCFS_CHECK(s.frees.adopt_held_keys());
  s.queue.erase_own_keys();
  s.group.emplace(rt::Runtime::current(), "space");
  s.wakeup.signal();  // claims the first arena
  s.group->spawn([&s] { s.background(); });
  s.group->spawn([&s] { s.follower.run(); });
  s.watcher.emplace(rt::Runtime::current(), "summaries").spawn([&s] { s.summaries.run(); });
  return {};
}

void Space::restored() {
  impl_->restoring = false;
  impl_->releaser.hold_back(0);
  impl_->wakeup.signal();
}

void Space::give_back() {
  Impl& s = *impl_;
  s.frees.rename_held_keys();
  if (s.watch_at) {  // the watch pauses
    const auto locked = s.ownership.lock();
    (void)s.inbox.reload_all();  // or the next owner merges the keys
  }
  s.merge_freed();
  s.session.stop();
  s.wakeup.signal();
  if (s.watcher) s.watcher->kill();
  s.summaries.stop();
  s.follower.session_stopped();
  if (s.group) s.group->wait();  // its fibers append steps, and the caller stops the stream next
  s.queue.erase_own_keys();
  const auto locked = s.ownership.lock();  // waits for a claim in flight
  if (s.session.stream().fenced()) return;
  s.frees.rename_held_keys();
  s.releaser.release_all();
}

// --- Reservations

Result<void> Space::Impl::reserve(std::uint64_t blocks, std::uint64_t headroom,
                                  SpaceRequester::From from) {
  while (true) {
    if (geometry.wrong_device()) return Reason::kWrongDevice;
    if (!allocator.try_reserve(blocks + headroom))
      ETCFS_CHECK(requester.reserve(blocks + headroom, from));
    allocator.unreserve(headroom);
    note_request(blocks);
    if (blocks >= kLargeRequestBlocks) runs.await_runs();
    if (allocator.has_spare(0)) return {};
    allocator.unreserve(blocks);  // a quarantine has taken them meanwhile
  }
}

Result<void> Space::reserve(std::uint64_t blocks) {
  return impl_->reserve(blocks, 0, SpaceRequester::From::kAnyNode);
}
Result<void> Space::reserve_without_asking(std::uint64_t blocks, std::uint64_t headroom) {
  return impl_->reserve(blocks, headroom, SpaceRequester::From::kUnownedArenas);
}

bool Space::reserve_spare(std::uint64_t blocks) {
  BlockAllocator& allocator = impl_->allocator;
  impl_->runs.note_request(blocks);
  return !impl_->geometry.wrong_device() && allocator.has_spare(spare_headroom() + blocks) &&
         allocator.try_reserve(blocks);
}

std::uint64_t Space::spare_headroom() const { return impl_->allocator.low_watermark() / 2; }

void Space::unreserve(std::uint64_t blocks) { impl_->allocator.unreserve(blocks); }
std::uint64_t Space::overwrite_reserve() const {
  return impl_->restoring ? 0 : overwrite_reserve_blocks(impl_->geometry.fs_blocks());
}
// A partial last arena is out of reach until this node has seen the device grow too.
Result<void> Space::commit_pending_frees() {
  while (impl_->geometry.visible_blocks() < fs_blocks() && rt::now() < impl_->growth_seen_by)
    rt::sleep_for(10ms);
  return impl_->requester.commit_pending_frees();
}
Space::PendingFree::PendingFree(Space& space) : space_(space) {
  space_.impl_->writer.begin_deletion();
}
Space::PendingFree::~PendingFree() { space_.impl_->writer.end_deletion(); }

// --- Blocks

std::vector<DeviceRange> Space::allocate(std::uint64_t blocks, std::uint64_t near,
                                         std::size_t max_ranges) {
  std::vector<DeviceRange> ranges = impl_->allocator.allocate(blocks, near, max_ranges);
  impl_->note_request(blocks);
  return ranges;
}

std::uint64_t Space::allocate_sum_block(std::uint64_t near) {
  if (impl_->restoring || unreserved_blocks() <= overwrite_reserve() ||
      !impl_->allocator.try_reserve(1))
    return 0;
  return allocate(1, impl_->allocator.last_free_block(near)).front().block;
}

bool Space::is_retained(DeviceRange range) const {
  return owns(range) &&
         impl_->allocator.find(impl_->geometry.arena_of(range.block))->map.all_withheld(range);
}
void Space::adopt(DeviceRange range) { impl_->allocator.adopt(range); }
void Space::abandon(std::span<const DeviceRange> ranges) { impl_->frees.abandon(ranges); }
void Space::unallocate(std::span<const DeviceRange> ranges) { impl_->allocator.unallocate(ranges); }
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

bool Space::owns(DeviceRange range) const {
  return impl_->allocator.may_overwrite(range, BlockAllocator::Data::kNew);
}
bool Space::may_write(DeviceRange range) const {
  return impl_->allocator.may_overwrite(range, BlockAllocator::Data::kBuffered);
}
bool Space::has_published(DeviceRange range) const {
  return owns(range) && impl_->allocator.is_published(range);
}

Space::ReadGuard::ReadGuard(Space& space) : space_(space), ticket_(space.impl_->frees.begin_io()) {}
Space::ReadGuard::~ReadGuard() { space_.impl_->frees.end_io(ticket_); }

Result<void> Space::await_earlier_io() {
  const std::uint64_t ticket = impl_->frees.next_ticket();
  for (; !impl_->frees.io_ended_before(ticket); rt::sleep_for(2ms))
    ETCFS_CHECK(impl_->session.usable());
  return {};
}

// --- Arenas

void Space::resize(std::uint64_t fs_blocks, std::uint64_t device_blocks) {
  if (fs_blocks > impl_->geometry.fs_blocks()) impl_->growth_seen_by = rt::now() + 1s;
  impl_->geometry.set_device_blocks(device_blocks);
  impl_->ownership.grow(fs_blocks);
}

void Space::set_features(std::uint64_t features) {
  features_ = features;
  impl_->maps.set_features(features);
  if (features & meta::kFeatureFullChunks) impl_->maps.start_listing();
}

void Space::set_device_wrong(bool wrong) { impl_->geometry.set_wrong_device(wrong); }
Result<bool> Space::take_over(std::span<const DeviceRange> ranges) {
  return impl_->ownership.take_over(ranges);
}
Result<void> Space::request_arenas(std::span<const DeviceRange> ranges) {
  return impl_->requester.request_arenas(ranges);
}
void Space::want_arenas(std::span<const DeviceRange> ranges, Want how) {
  if (!impl_->restoring) return impl_->follower.want(ranges, how);
  (void)impl_->ownership.claim_inherited(ranges);  // the data may have no reservation
}
Result<std::set<std::pair<NodeName, Epoch>>> Space::arena_owners() {
  return impl_->directory.read_owners();
}
bool Space::handing_over() const { return impl_->releaser.handing_over(); }
Result<std::uint64_t> Space::trim() { return impl_->releaser.trim(); }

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

Result<std::uint64_t> Space::start_emptying(unsigned percent) {
  Impl& s = *impl_;
  if (s.restoring || s.geometry.wrong_device()) return 0;
  return start_evacuation(s.geometry, s.allocator, s.directory, s.queue, s.ownership, percent);
}

std::uint64_t Space::stop_emptying() { return impl_->allocator.stop_evacuating(); }

DeviceRange Space::emptied_part(DeviceRange range) const {
  return evacuated_part(impl_->geometry, impl_->allocator, range);
}

// --- Snapshots

void Space::restrict_in_place(const std::vector<VolumeId>& volumes, InPlace state) {
  for (const VolumeId volume : volumes) {
    InPlace& current = impl_->restricted[volume];
    current = std::max(current, state);
  }
}
void Space::allow_in_place(const std::vector<VolumeId>& except) {
  std::erase_if(impl_->restricted, [&except](const auto& item) { return std::ranges::count(except, item.first) == 0; });
}
Space::InPlace Space::in_place() const {
  InPlace strictest = InPlace::kAllowed;
  for (const auto& [volume, state] : impl_->restricted) strictest = std::max(strictest, state);
  return strictest;
}
bool Space::restoring() const { return impl_->restoring; }
bool Space::resuming() const { return impl_->resuming(); }

bool Space::snapshot_protects(DeviceRange& range, bool buffered, VolumeId volume) const {
  const Impl& s = *impl_;
  const auto covers = [volume](VolumeId scope) { return scope == VolumeId{} || scope == volume; };
  for (const auto& [scope, state] : s.restricted)
    if (covers(scope) && state >= (buffered ? InPlace::kFrozen : InPlace::kEnding)) return true;
  const OwnedArena& arena = *s.allocator.find(s.geometry.arena_of(range.block));
  if (arena.lacks_pins_of && covers(*arena.lacks_pins_of)) return true;
  range.blocks = arena.map.uniformly_pinned(range);
  return arena.map.is_pinned(range.block);
}

void Space::withhold_frees(bool revision_known) { impl_->pins.withhold_frees(revision_known); }
Result<void> Space::stop_withholding() { return impl_->pins.stop_withholding(); }
Result<void> Space::reload_pins(const PinChange& change) { return impl_->pins.reload(change); }
Result<void> Space::recount_retained(Revision since,
                                     const std::optional<std::set<ArenaNo>>& arenas) {
  return impl_->pins.recount_unowned(since, arenas);
}
Result<bool> Space::any_pinned(std::span<const DeviceRange> ranges) {
  return impl_->pins.any_pinned(ranges);
}

Result<bool> Space::end_snapshot(std::uint64_t growth, const std::function<bool()>& delays_jobs) {
  ETCFS_CHECK(impl_->directory.refresh());
  if (const std::uint64_t retained = impl_->directory.retained_blocks(); growth > retained) {
    ETCFS_TRY(const bool enough, cluster_has_free(growth - retained));
    if (!enough) return false;
  }
  ETCFS_CHECK(end_snapshot_for_space(impl_->session, /*patient=*/growth > 0, delays_jobs));
  return true;
}

// --- Counts

Result<SpaceTotals> Space::totals() { return impl_->summaries.totals(); }
Result<SpaceTotals> Space::cached_totals() const { return impl_->directory.cached_totals(); }
Result<bool> Space::cluster_has_free(std::uint64_t blocks) {
  if (impl_->geometry.visible_blocks() == fs_blocks() && impl_->summaries.shows_plenty(blocks))
    return true;
  return impl_->directory.cluster_has_free(blocks);
}
bool Space::pieces_scarce(std::uint64_t one_in) const {
  return impl_->directory.empty_arenas() * one_in < impl_->geometry.arena_count();
}
std::uint64_t Space::reserved_blocks() const { return impl_->allocator.reserved_blocks(); }
std::uint64_t Space::unreserved_blocks() const { return impl_->allocator.spare_blocks(); }
std::uint64_t Space::allocated_unpublished_blocks() const {
  return impl_->allocator.unpublished_blocks();
}
std::uint64_t Space::fs_blocks() const { return impl_->geometry.fs_blocks(); }
std::size_t Space::owned_arenas() const { return impl_->allocator.arenas().size(); }
std::uint64_t Space::device_changes() const {
  return impl_->allocator.completed_writes() + impl_->discarder.completed();
}

// --- GuardedDevice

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

}  // namespace etcfs::block
