// The members of Filesystem that start, stop and watch the components, and pass their state to the
// next process or epoch.
#include <memory>
#include <utility>

#include "base/log.h"
#include "fs/filesystem.h"
#include "fs/volume_components.h"
#include "meta/schema/features.h"

namespace etcfs::fs {
namespace {

bool has_peer_channel(const Components& c) {
  return (c.limits.known_features() & meta::kFeaturePeerChannel) != 0;
}

}  // namespace

Filesystem::Filesystem(Deps deps, FsOptions options)
    : impl_(std::make_unique<Components>(std::move(deps), std::move(options))),
      volumes_(std::make_unique<VolumeComponents>(*impl_)) {}
Filesystem::~Filesystem() = default;

void Filesystem::inherit(const EndedEpoch& ended) {
  impl_->recovery.inherit_handles(ended.legacy);
  impl_->directory_locks.inherit(ended.directory_holders);
}

Result<RejoinLosses> Filesystem::rejoin(const EndedEpoch& ended) {
  Components& c = *impl_;
  ETCFS_TRY(RejoinLosses losses, Rejoin(c.rejoins, ended).run());
  c.shared_memory.adopt_holders();
  c.lifecycle.spawn([&c] { c.recovery.lock_open_files(); });
  return losses;
}

std::vector<LockedHandle> Filesystem::lost_locks() const { return impl_->opens.lost_locks(); }

bool Filesystem::stop_holders(const StopHolders& stop) { return impl_->stopper.run(stop); }

Result<bool> Filesystem::changed_during_fence(Ino ino) {
  if (!impl_->options.refuse_dependents || meta::in_snapshots(ino)) return false;
  return impl_->foreign_changes.is_changed(ino);
}

Result<bool> Filesystem::changed_during_fence(Ino directory, std::string_view name) {
  if (!impl_->options.refuse_dependents || meta::in_snapshots(directory)) return false;
  return impl_->foreign_changes.is_changed(directory, name);
}

void Filesystem::retire(EndedEpoch& ended) {
  ended.directory_holders = impl_->directory_locks.holders();
  ended.exclusive_names = impl_->exclusive_names.all();
  ended.places = impl_->status.places_of(uncommitted_inodes());
  impl_->recovery.retire(ended);
  ended.step_authors = impl_->step_authors.all();
  std::set<Ino> locked;
  for (const LegacyLock& lock : ended.legacy.locks) locked.insert(lock.ino);
  ended.places.merge(impl_->status.places_of({locked.begin(), locked.end()}));
}

void Filesystem::inherit(const Legacy& legacy) {
  impl_->d.locks.inherit_loans(legacy.loans);
  impl_->recovery.inherit(legacy);
  impl_->forwarder.inherit(legacy.effects);
}

std::vector<Effect> Filesystem::unanswered() const { return impl_->reply_cache.unanswered(); }

bool Filesystem::is_suspending() const { return impl_->lease.is_suspending(); }

void Filesystem::drop_noted_pages() { impl_->coherence.invalidate_inherited_pages(); }

std::vector<OpenDescriptor> Filesystem::open_descriptors() const {
  return impl_->recovery.open_descriptors();
}

std::vector<LockedHandle> Filesystem::locked_handles() const {
  return impl_->recovery.locked_handles();
}

std::vector<Ino> Filesystem::uncommitted_inodes() const {
  return impl_->recovery.uncommitted_inodes();
}

Result<void> Filesystem::start() {
  Components& c = *impl_;
  c.d.stream.on_fenced([&c] {
    c.coherence.on_fenced();
    c.lease.wake();
  });
  ETCFS_CHECK(c.escrow.load_marks());
  if (c.options.generation != 0) rt::sleep_for(AttributeLeases::kLongest);  // the last process's
  // Before any worker starts: the deletion of an inherited orphan stores the epoch's usage.
  if (c.options.generation != 0) ETCFS_CHECK(c.escrow.resume());
  c.io.start();
  c.advisory.start();
  c.lifecycle.spawn([&c] { c.reaper.run(); });
  c.lifecycle.spawn([&c] { c.coherence.run_retainer(); });
  for (int i = 0; i < 3; ++i) c.lifecycle.spawn([&c] { c.prefetcher.run(); });
  c.lifecycle.spawn([&c] { c.evictor.run(); });
  c.lifecycle.spawn([&c] { c.coherence.run_suspensions(); });
  c.lifecycle.spawn([&c] { c.mover.run(); });
  c.lifecycle.spawn([&c] { c.mark_sweeper.run(); });
  ETCFS_CHECK(c.family_numbers.refill());
  ETCFS_CHECK(c.mount_point.load());
  ETCFS_CHECK(volumes_->start());
  c.d.membership.on_epoch_raised([&c](const NodeName&, Epoch) {
    // A dead node's open files count for nothing any more.
    c.open_refs.drop_dead_nodes();
    c.advisory.on_epoch_raised();
    c.use_lists.on_epoch_raised();
    if (!c.lifecycle.stopping()) c.lifecycle.spawn([&c] { (void)c.reaper.scan(); });
  });
  if (c.options.generation != 0 && has_peer_channel(c)) c.registrations.inherit();
  c.endpoint.start();
  c.sizes.start();
  c.decision_publisher.start();
  if (c.host_locks) ETCFS_CHECK(c.use_lists.start());
  c.directory_locks.start();
  c.shared_memory.start();
  return c.reaper.scan();
}

void Filesystem::abandon() {
  impl_->coherence.abandon();
  impl_->registrations.retain_all();
}

void Filesystem::keep_locked(const Parked& request) { impl_->coherence.keep_locked(request); }

Result<void> Filesystem::restore(const Legacy& legacy) {
  Components& c = *impl_;
  if (has_peer_channel(c)) ETCFS_CHECK(c.inherited_receipts.mark_partial(legacy));
  ETCFS_CHECK(c.recovery.restore(legacy));
  c.lifecycle.spawn([&c] {
    if (const GatePass pass = c.lifecycle.enter(); pass && c.io.sync_all() && c.d.stream.sync())
      c.authorship.note_inherited_changes_committed();
  });
  return c.inherited_receipts.complete();
}

void Filesystem::asked_by(std::int32_t thread) { impl_->coherence.asked_by(thread); }

void Filesystem::answered(std::uint64_t request) {
  Components& c = *impl_;
  c.reply_cache.reply_sent(request);
  RequestContext* context = RequestContext::current();
  if (!context) return;
  c.opens.reply_sent(*context);
  c.coherence.reply_sent(*context);
}

const Effect* Filesystem::effect_of(std::uint64_t request) const {
  return impl_->reply_cache.find(request);
}

void Filesystem::asked_again(std::uint64_t request) { impl_->reply_cache.note_replayed(request); }

void Filesystem::commit_if_forced() { impl_->forced_sync.commit_all(); }
void Filesystem::set_synchronous(bool on) { impl_->forced_sync.cover_all(on); }

void Filesystem::kernel_asks_again() { impl_->reply_cache.start_replay(); }

OpenReply Filesystem::open_reply(Handle handle) const {
  return {.handle = handle, .direct_io = impl_->opens.is_direct(handle)};
}

void Filesystem::note_pages(Ino ino) { impl_->coherence.inherit_pages(ino); }

// In a new epoch, no lock release invalidates the noted pages.
void Filesystem::note_replayed_write(Ino ino) {
  note_pages(ino);
  if (impl_->options.generation == 0) invalidate_kernel_copy(ino);
}

void Filesystem::close_unanswered(Handle handle) { (void)impl_->opener.close(handle); }

void Filesystem::invalidate_kernel_copy(Ino ino) { impl_->coherence.changed_despite_error(ino); }

void Filesystem::write_refused(Ino ino, std::uint64_t offset, std::uint64_t length,
                               WriteFlags flags) {
  impl_->coherence.write_refused(ino, offset, length, flags);
}

Result<void> Filesystem::stop() {
  Components& c = *impl_;
  c.endpoint.close();
  c.lifecycle.close();
  c.endpoint.stop();
  c.sizes.stop();
  c.coherence.stop();
  const Result<void> written = c.d.stream.fenced() ? Result<void>{} : c.io.sync_all();
  if (!written)
    ETCFS_LOG_ERROR("write-back failed during shutdown: unsynced data is lost",
                    log::field("reason", reason_name(written.error())));
  c.advisory.stop();
  c.directory_locks.stop();
  c.lifecycle.stop();
  c.lease.wake();
  c.io.stop();
  c.lifecycle.join();
  return written;
}

Filesystem::Stats Filesystem::stats() const {
  return {impl_->cache.inode_count(),      impl_->cache.families().size(),
          impl_->io.dirty_bytes(),         impl_->runner.operations(),
          impl_->forwarder.changes_sent(), impl_->forwarder.changes_unanswered()};
}

}  // namespace etcfs::fs
