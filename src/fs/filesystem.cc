// Starts and stops the components, and forwards each operation to its class.
#include "fs/filesystem.h"

#include <memory>
#include <utility>

#include "base/log.h"
#include "fs/volume_components.h"

namespace etcfs::fs {

Filesystem::Filesystem(Deps deps, FsOptions options)
    : impl_(std::make_unique<Components>(std::move(deps), std::move(options))),
      volumes_(std::make_unique<VolumeComponents>(*impl_)) {}
Filesystem::~Filesystem() = default;

void Filesystem::inherit(const EndedEpoch& ended) { impl_->recovery.inherit_handles(ended.legacy); }

Result<RejoinLosses> Filesystem::rejoin(const EndedEpoch& ended) {
  Components& c = *impl_;
  ETCFS_TRY(RejoinLosses losses, Rejoin(c.rejoins, ended).run());
  c.lifecycle.spawn([&c] { c.recovery.lock_open_files(); });
  return losses;
}

std::vector<LockedHandle> Filesystem::lost_locks() const { return impl_->opens.lost_locks(); }

void Filesystem::note_stopped(const StoppedHolders& holders) { impl_->opens.note_stopped(holders); }

void Filesystem::retire(EndedEpoch& ended) {
  ended.places = impl_->status.places_of(uncommitted_inodes());
  impl_->recovery.retire(ended);
}

void Filesystem::inherit(const Legacy& legacy) {
  impl_->stale_names.inherit(legacy.stale_names_until);
  impl_->recovery.inherit(legacy);
}

std::vector<Effect> Filesystem::unanswered() const { return impl_->reply_cache.unanswered(); }

void Filesystem::drop_noted_pages() {
  impl_->inherited.invalidate_pages(impl_->copies.inherited());
}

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
  c.io.start();
  c.lifecycle.spawn([&c] { c.reaper.run(); });
  c.lifecycle.spawn([&c] { c.retainer.run(); });
  for (int i = 0; i < 3; ++i) c.lifecycle.spawn([&c] { c.prefetcher.run(); });
  c.lifecycle.spawn([&c] { c.evictor.run(); });
  c.lifecycle.spawn([&c] { c.lease.run([&c] { c.copies.invalidate_all(); }); });
  c.lifecycle.spawn([&c] { c.mover.run(); });
  c.d.stream.on_fenced([&c] {
    c.release_gate.wake();
    c.pending.notify();
    c.lease.wake();
  });
  ETCFS_CHECK(c.family_numbers.refill());
  ETCFS_CHECK(c.mount_point.load());
  ETCFS_CHECK(volumes_->start());
  c.d.membership.on_epoch_raised([&c](const NodeName&, Epoch) {
    // A dead node's open files count for nothing any more.
    c.open_refs.drop_dead_nodes();
    c.advisory.on_epoch_raised();
    if (!c.lifecycle.stopping()) c.lifecycle.spawn([&c] { (void)c.reaper.scan(); });
  });
  return c.reaper.scan();
}

void Filesystem::abandon() { impl_->recovery.abandon(); }

void Filesystem::keep_locked(const Parked& request) {
  Components& c = *impl_;
  c.pending.add(
      request.write ? PendingIo::kWrite : PendingIo::kRead, request.ino,
      {.begin = request.offset, .end = request.offset + request.size, .direct = request.direct});
}

Result<void> Filesystem::restore(const Legacy& legacy) { return impl_->recovery.restore(legacy); }

void Filesystem::asked_by(std::int32_t thread) {
  impl_->unconfirmed.confirm(thread);
  if (RequestContext* context = RequestContext::current()) context->set_thread(thread);
}

void Filesystem::answered(std::uint64_t request) {
  Components& c = *impl_;
  c.reply_cache.reply_sent(request);
  RequestContext* context = RequestContext::current();
  if (!context) return;
  c.opens.reply_sent(*context);
  c.invalidator.reply_sent(*context);
}

const Effect* Filesystem::effect_of(std::uint64_t request) const {
  return impl_->reply_cache.find(request);
}

void Filesystem::asked_again(std::uint64_t request) { impl_->reply_cache.note_replayed(request); }

void Filesystem::commit_for_snapshot() { impl_->cut.commit_all(); }

void Filesystem::kernel_asks_again() { impl_->reply_cache.start_replay(); }

OpenReply Filesystem::open_reply(Handle handle) const {
  return {.handle = handle, .direct_io = impl_->opens.is_direct(handle)};
}

void Filesystem::note_pages(Ino ino) { impl_->copies.note_inherited(ino); }

// In a new epoch, no lock release invalidates the noted pages.
void Filesystem::note_replayed_write(Ino ino) {
  note_pages(ino);
  if (impl_->options.generation == 0) invalidate_kernel_copy(ino);
}

void Filesystem::close_unanswered(Handle handle) { (void)impl_->opener.close(handle); }

void Filesystem::invalidate_kernel_copy(Ino ino) { impl_->copies.invalidate_in_background(ino); }

Result<void> Filesystem::stop() {
  Components& c = *impl_;
  c.lifecycle.close();
  c.retainer.stop();
  const Result<void> written = c.d.stream.fenced() ? Result<void>{} : c.io.sync_all();
  if (!written)
    ETCFS_LOG_ERROR("write-back failed during shutdown: unsynced data is lost",
                    log::field("reason", reason_name(written.error())));
  c.advisory.stop();
  c.lifecycle.stop();
  c.lease.wake();
  c.io.stop();
  c.lifecycle.join();
  return written;
}

Result<Entry> Filesystem::lookup(const Caller& caller, Ino parent, std::string_view name) {
  if (in_snapshots(parent)) return volumes_->view_ops.lookup(parent, name);
  if (name == meta::kSnapshotsName) {
    ETCFS_TRY(const std::optional<Entry> entry, lookup_snapshots(parent));
    if (entry) return *entry;
  }
  return impl_->lookup_ops.lookup(caller, parent, name);
}

Result<std::optional<Entry>> Filesystem::lookup_snapshots(Ino directory) {
  if (in_snapshots(directory)) return std::optional<Entry>();
  return volumes_->view_ops.enter(directory);
}

Result<Entry> Filesystem::lookup_handle(Ino ino) {
  if (in_snapshots(ino)) return volumes_->view_ops.lookup_handle(ino);
  return impl_->lookup_ops.lookup_handle(ino);
}

Result<Entry> Filesystem::lookup_parent(Ino directory) {
  if (in_snapshots(directory)) {
    ETCFS_TRY(const Ino parent, volumes_->view_ops.parent_of(directory));
    return lookup_handle(parent);
  }
  return impl_->lookup_ops.lookup_parent(directory);
}

void Filesystem::add_reference(Ino ino, Ino parent) {
  if (in_snapshots(ino)) return;
  impl_->references.add(ino, parent, rt::now());
}

void Filesystem::forget(Ino ino, std::uint64_t lookups) {
  impl_->references.forget(ino, lookups);
  impl_->retainer.on_forget(ino);
}

Result<AttrReply> Filesystem::getattr(Ino ino) {
  if (in_snapshots(ino)) return volumes_->view_ops.getattr(ino);
  return impl_->attribute_ops.getattr(ino);
}

Result<AttrReply> Filesystem::known_attributes(Ino ino) const {
  return impl_->attribute_ops.known_attributes(ino);
}

Result<AttrReply> Filesystem::setattr(const Caller& caller, Ino ino, const SetAttr& set) {
  if (in_snapshots(ino)) return Reason::kReadOnly;
  return impl_->attribute_ops.setattr(caller, ino, set);
}

Result<std::uint32_t> Filesystem::flags(Ino ino) {
  if (in_snapshots(ino)) {
    ETCFS_TRY(const auto record, volumes_->view_ops.record(ino));
    return record->flags;
  }
  return impl_->attribute_ops.flags(ino);
}

Result<void> Filesystem::set_flags(const Caller& caller, Ino ino, std::uint32_t flags) {
  if (in_snapshots(ino)) return Reason::kReadOnly;
  return impl_->attribute_ops.set_flags(caller, ino, flags);
}

Result<std::string> Filesystem::readlink(Ino ino) {
  if (in_snapshots(ino)) {
    ETCFS_TRY(const auto record, volumes_->view_ops.record(ino));
    return record->symlink;
  }
  return impl_->attribute_ops.readlink(ino);
}

Result<Entry> Filesystem::mknod(const Caller& caller, Ino parent, std::string_view name,
                                std::uint32_t mode, std::uint64_t rdev) {
  if (in_snapshots(parent)) return Reason::kReadOnly;
  return impl_->create_ops.mknod(caller, parent, name, mode, rdev);
}

Result<Entry> Filesystem::mkdir(const Caller& caller, Ino parent, std::string_view name,
                                std::uint32_t mode) {
  if (in_snapshots(parent)) return Reason::kReadOnly;
  return impl_->create_ops.mkdir(caller, parent, name, mode);
}

Result<Entry> Filesystem::symlink(const Caller& caller, Ino parent, std::string_view name,
                                  std::string_view target) {
  if (in_snapshots(parent)) return Reason::kReadOnly;
  return impl_->create_ops.symlink(caller, parent, name, target);
}

Result<Entry> Filesystem::link(const Caller& caller, Ino ino, Ino new_parent,
                               std::string_view new_name) {
  if (in_snapshots(new_parent)) return Reason::kReadOnly;
  if (in_snapshots(ino)) return Reason::kCrossVolume;
  return impl_->link_ops.link(caller, ino, new_parent, new_name);
}

Result<void> Filesystem::unlink(const Caller& caller, Ino parent, std::string_view name) {
  if (in_snapshots(parent)) return Reason::kReadOnly;
  return impl_->link_ops.unlink(caller, parent, name);
}

Result<void> Filesystem::rmdir(const Caller& caller, Ino parent, std::string_view name) {
  if (in_snapshots(parent)) return Reason::kReadOnly;
  return impl_->link_ops.rmdir(caller, parent, name);
}

Result<void> Filesystem::rename(const Caller& caller, Ino parent, std::string_view name,
                                Ino new_parent, std::string_view new_name, RenameMode mode,
                                bool whiteout) {
  if (in_snapshots(parent) != in_snapshots(new_parent)) return Reason::kCrossVolume;
  if (in_snapshots(parent)) return Reason::kReadOnly;
  return impl_->rename_op.rename(caller, parent, name, new_parent, new_name, mode, whiteout);
}

Result<Filesystem::Created> Filesystem::create(const Caller& caller, Ino parent,
                                               std::string_view name, std::uint32_t mode,
                                               int open_flags) {
  if (in_snapshots(parent)) return Reason::kReadOnly;
  return impl_->create_ops.create(caller, parent, name, mode, open_flags);
}

Result<Filesystem::Created> Filesystem::tmpfile(const Caller& caller, Ino parent,
                                                std::uint32_t mode, int open_flags) {
  if (in_snapshots(parent)) return Reason::kReadOnly;
  return impl_->create_ops.tmpfile(caller, parent, mode, open_flags);
}

Result<OpenReply> Filesystem::open(const Caller& caller, Ino ino, int open_flags) {
  if (in_snapshots(ino)) return volumes_->view_ops.open(caller, ino, open_flags);
  return impl_->handle_ops.open(caller, ino, open_flags);
}

Result<ReadReply> Filesystem::read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                                   bool direct) {
  if (in_snapshots(ino)) return volumes_->view_ops.read(ino, offset, size);
  return impl_->read_op.read(ino, handle, offset, size, direct);
}

Result<std::size_t> Filesystem::write(const Caller& caller, Ino ino, Handle handle,
                                      std::uint64_t offset, std::span<const std::byte> data,
                                      WriteFlags flags, block::Buffer* buffer) {
  if (in_snapshots(ino)) return Reason::kReadOnly;
  return impl_->write_op.write(caller, ino, handle, offset, data, flags, buffer);
}

bool Filesystem::opened_direct(Handle handle) const { return impl_->opens.is_direct(handle); }

Result<void> Filesystem::flush(Ino ino, Handle handle, std::uint64_t lock_owner) {
  return impl_->handle_ops.flush(ino, handle, lock_owner);
}

Result<void> Filesystem::release(Ino ino, Handle handle, std::uint64_t flock_owner) {
  return impl_->handle_ops.release(ino, handle, flock_owner);
}

Result<void> Filesystem::fsync(Ino ino, Handle handle, bool data_only) {
  if (in_snapshots(ino)) return {};
  return impl_->syncer.fsync(ino, handle, data_only);
}

Result<std::uint64_t> Filesystem::lseek(Ino ino, Handle, std::uint64_t offset, SeekWhat what) {
  if (in_snapshots(ino)) return volumes_->view_ops.lseek(ino, offset, what);
  return impl_->range_ops.lseek(ino, offset, what);
}

Result<void> Filesystem::fallocate(const Caller& caller, Ino ino, Handle handle, int mode,
                                   std::uint64_t offset, std::uint64_t length) {
  if (in_snapshots(ino)) return Reason::kReadOnly;
  return impl_->range_ops.fallocate(caller, ino, handle, mode, offset, length);
}

Result<std::uint64_t> Filesystem::copy_range(const Caller& caller, const CopyRange& asked) {
  // The kernel then copies through its page cache.
  if (in_snapshots(asked.from)) return Reason::kCrossVolume;
  return impl_->range_ops.copy_range(caller, asked);
}

Result<OpenReply> Filesystem::opendir(Ino ino) {
  if (in_snapshots(ino)) return volumes_->view_ops.opendir(ino);
  return impl_->listing_ops.opendir(ino);
}

Result<void> Filesystem::readdir(Ino ino, Handle, std::uint64_t offset, bool plus,
                                 const DirFiller& fill) {
  if (in_snapshots(ino)) return volumes_->view_ops.readdir(ino, offset, plus, fill);
  return impl_->listing_ops.readdir(ino, offset, plus, fill);
}

Result<void> Filesystem::releasedir(Ino ino, Handle handle) {
  if (in_snapshots(ino)) return {};
  volumes_->sessions.close(handle);
  return impl_->opener.close(handle);
}

Result<void> Filesystem::fsyncdir(Ino ino, Handle handle) {
  if (in_snapshots(ino)) return {};
  return impl_->syncer.fsyncdir(handle);
}

Result<StatFs> Filesystem::statfs(Ino ino) {
  ETCFS_TRY(const StatFs whole, impl_->status.statfs());
  return ino == kRootIno || in_snapshots(ino) ? whole
                                              : narrow_to_volume(whole, ino, volumes_->usage);
}

MountSummary Filesystem::summary() const { return impl_->status.summary(); }

void Filesystem::publish_metrics() { impl_->status.publish_metrics(); }

Result<std::string> Filesystem::getxattr(Ino ino, std::string_view name) {
  if (auto reply = impl_->control.get(name)) return std::move(*reply);
  if (in_snapshots(ino)) return volumes_->view_ops.getxattr(ino, name);
  return impl_->xattr_ops.getxattr(ino, name);
}

Result<std::string> Filesystem::listxattr(const Caller& caller, Ino ino) {
  if (in_snapshots(ino)) return volumes_->view_ops.listxattr(caller, ino);
  return impl_->xattr_ops.listxattr(caller, ino);
}

Result<void> Filesystem::setxattr(const Caller& caller, Ino ino, std::string_view name,
                                  std::string_view value, XattrMode mode) {
  if (const auto reply = impl_->control.set(name, value)) return *reply;
  if (in_snapshots(ino)) return Reason::kReadOnly;
  return impl_->xattr_ops.setxattr(caller, ino, name, value, mode);
}

Result<void> Filesystem::removexattr(const Caller& caller, Ino ino, std::string_view name) {
  if (in_snapshots(ino)) return Reason::kReadOnly;
  return impl_->xattr_ops.removexattr(caller, ino, name);
}

Result<LockRequest> Filesystem::getlk(Ino ino, const LockRequest& request) {
  return impl_->handle_ops.getlk(ino, request);
}

Result<void> Filesystem::setlk(const Caller& caller, Ino ino, Handle handle,
                               const LockRequest& request, bool wait) {
  ETCFS_CHECK(volumes_->lock_budget.admit(ino, request));
  return impl_->handle_ops.setlk(caller, ino, handle, request, wait);
}

meta::ControlReply Filesystem::control(Handle session, const meta::ControlRequest& request) {
  return volumes_->sessions.call(session, request);
}

Result<void> Filesystem::submit_control(Handle session, std::string_view request) {
  // The root was opened between two epochs, so no release would end the session.
  if (session == 0) return Reason::kNoAttribute;
  return volumes_->sessions.submit(session, request);
}

Result<void> Filesystem::poll_control(Handle session, volume::PollArgument& out) {
  return volumes_->sessions.poll(session, out);
}

Result<void> Filesystem::sync() { return impl_->syncer.sync(); }

Result<void> Filesystem::syncfs() { return impl_->syncer.syncfs(); }

void Filesystem::reclaim_orphan(Ino ino) { impl_->reaper.enqueue(ino); }

Filesystem::Stats Filesystem::stats() const {
  return {impl_->cache.inode_count(), impl_->cache.families().size(), impl_->io.dirty_bytes(),
          impl_->runner.operations()};
}

std::string Filesystem::cached_path(Ino ino) const { return impl_->status.cached_path(ino); }

}  // namespace etcfs::fs
