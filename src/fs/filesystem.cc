// Passes each operation to its class.
#include "fs/filesystem.h"

#include <memory>
#include <utility>

#include "fs/open/own_open.h"
#include "fs/volume_components.h"

namespace etcfs::fs {

Tree& Filesystem::tree_of(Ino ino) const {
  if (meta::in_snapshots(ino)) return volumes_->snapshot_tree;
  return volumes_->copy_tree;
}

Result<Components*> Filesystem::for_change(Ino ino) const {
  if (meta::in_snapshots(ino)) return Reason::kReadOnly;
  ETCFS_CHECK(impl_->access.may_use(ino));
  ETCFS_CHECK(impl_->authorship.admit());
  return impl_.get();
}

Result<Entry> Filesystem::lookup(const Caller& caller, Ino parent, std::string_view name) {
  if (name == meta::kSnapshotsName) {
    ETCFS_TRY(const std::optional<Entry> entry, lookup_snapshots(parent));
    if (entry) return *entry;
  }
  const Result<Entry> found = tree_of(parent).lookup(caller, parent, name);
  if (parent != kRootIno || name != meta::kBackupsName) return found;
  const bool absent = found ? found->ino == Ino{} : found.error() == Reason::kNotFound;
  return absent ? volumes_->snapshot_tree.enter_backups() : found;
}

Result<std::optional<Entry>> Filesystem::lookup_snapshots(Ino directory) {
  ETCFS_CHECK(impl_->access.may_use(directory));
  return volumes_->snapshot_tree.enter(directory);
}

Result<Entry> Filesystem::lookup_handle(Ino ino) {
  return tree_of(ino).lookup_handle(ino);
}

Result<Entry> Filesystem::lookup_parent(Ino directory) {
  return tree_of(directory).lookup_parent(directory);
}

void Filesystem::add_reference(Ino ino, Ino parent) { tree_of(ino).add_reference(ino, parent); }

void Filesystem::add_reference(const Entry& entry, Ino parent) {
  add_reference(entry.ino, parent);
  if (!meta::in_snapshots(entry.ino)) impl_->coherence.note_told(entry.attr);
}

void Filesystem::forget(Ino ino, std::uint64_t lookups) {
  if (meta::in_snapshots(ino)) volumes_->successors.forget(ino, lookups);
  impl_->coherence.forget(ino, lookups);
}

Result<AttrReply> Filesystem::getattr(Ino ino) {
  return tree_of(ino).getattr(ino);
}

Result<AttrReply> Filesystem::known_attributes(Ino ino) const {
  Result<AttrReply> reply = impl_->coherence.reply_last_known(ino);
  if (reply) volumes_->copy_tree.correct(ino, reply->attr, reply->attr_timeout);
  return reply;
}

Result<AttrReply> Filesystem::setattr(const Caller& caller, Ino ino, const SetAttr& set) {
  ETCFS_TRY(const auto live, for_change(ino));
  if (set.size) ETCFS_CHECK(live->opens.check_overwrite(set.handle));
  return live->attribute_ops.setattr(caller, ino, set);
}

Result<std::uint32_t> Filesystem::flags(Ino ino) {
  return tree_of(ino).flags(ino);
}

Result<void> Filesystem::set_flags(const Caller& caller, Ino ino, std::uint32_t flags) {
  ETCFS_TRY(const auto live, for_change(ino));
  return live->attribute_ops.set_flags(caller, ino, flags);
}

Result<std::string> Filesystem::readlink(Ino ino) { return tree_of(ino).readlink(ino); }

Result<Entry> Filesystem::mknod(const Caller& caller, Ino parent, std::string_view name,
                                std::uint32_t mode, std::uint64_t rdev) {
  ETCFS_TRY(const auto live, for_change(parent));
  return live->authorship.note_exclusive(parent, name, live->create_ops.mknod(caller, parent, name, mode, rdev));
}

Result<Entry> Filesystem::mkdir(const Caller& caller, Ino parent, std::string_view name,
                                std::uint32_t mode) {
  ETCFS_TRY(const auto live, for_change(parent));
  return live->authorship.note_exclusive(parent, name, live->create_ops.mkdir(caller, parent, name, mode));
}

Result<Entry> Filesystem::symlink(const Caller& caller, Ino parent, std::string_view name,
                                  std::string_view target) {
  ETCFS_TRY(const auto live, for_change(parent));
  return live->authorship.note_exclusive(parent, name, live->create_ops.symlink(caller, parent, name, target));
}

Result<Entry> Filesystem::link(const Caller& caller, Ino ino, Ino new_parent,
                               std::string_view new_name) {
  ETCFS_TRY(const auto live, for_change(new_parent));
  if (&tree_of(ino) != &tree_of(new_parent)) return Reason::kCrossVolume;
  return live->authorship.note_exclusive(new_parent, new_name, live->create_ops.link(caller, ino, new_parent, new_name));
}

Result<void> Filesystem::unlink(const Caller& caller, Ino parent, std::string_view name) {
  ETCFS_TRY(const auto live, for_change(parent));
  ETCFS_CHECK(live->link_ops.unlink(caller, parent, name));
  live->exclusive_names.remove(parent, name);
  return {};
}

Result<void> Filesystem::rmdir(const Caller& caller, Ino parent, std::string_view name) {
  ETCFS_TRY(const auto live, for_change(parent));
  ETCFS_CHECK(live->link_ops.rmdir(caller, parent, name));
  live->exclusive_names.remove(parent, name);
  return {};
}

Result<void> Filesystem::rename(const Caller& caller, Ino parent, std::string_view name,
                                Ino new_parent, std::string_view new_name, RenameMode mode,
                                bool whiteout) {
  if (&tree_of(parent) != &tree_of(new_parent)) return Reason::kCrossVolume;
  ETCFS_TRY(const auto live, for_change(parent));
  ETCFS_CHECK(live->link_ops.rename(caller, {{parent, name}, {new_parent, new_name}, mode, whiteout}));
  live->exclusive_names.remove(parent, name);
  live->exclusive_names.remove(new_parent, new_name);
  return {};
}

Result<Filesystem::Created> Filesystem::create(const Caller& caller, Ino parent,
                                               std::string_view name, std::uint32_t mode,
                                               int open_flags) {
  ETCFS_TRY(const auto live, for_change(parent));
  Result<Created> made = volumes_->open_guard.admit(parent, [&] { return live->create_ops.create(caller, parent, name, mode, open_flags); });
  if (made && (open_flags & O_EXCL)) live->authorship.note_exclusive(parent, name, made->entry.ino);
  return made;
}

Result<Filesystem::Created> Filesystem::tmpfile(const Caller& caller, Ino parent,
                                                std::uint32_t mode, int open_flags) {
  ETCFS_TRY(const auto live, for_change(parent));
  return volumes_->open_guard.admit(parent, [&] { return live->create_ops.tmpfile(caller, parent, mode, open_flags); });
}

Result<OpenReply> Filesystem::open(const Caller& caller, Ino ino, int open_flags) {
  if (writes(open_flags) || (open_flags & O_TRUNC)) ETCFS_CHECK(impl_->authorship.admit());
  if (!(open_flags & kOpenByDaemon)) impl_->coherence.before_open(ino, open_flags);
  const auto open = [&] { return tree_of(ino).open(caller, ino, open_flags & ~kOpenByDaemon); };
  // A snapshot may wait for the daemon's open, and the guard for that snapshot.
  if (open_flags & kOpenByDaemon) return open();
  const Result<OpenReply> reply = volumes_->open_guard.admit(ino, open);
  if (reply) impl_->coherence.after_open(ino, open_flags);
  return reply;
}

Result<ReadReply> Filesystem::read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                                   bool direct) {
  const auto read = [&] { return tree_of(ino).read(ino, handle, offset, size, direct); };
  return direct ? impl_->coherence.read_into_buffer(ino, offset, std::ref(read)) : read();
}

Result<std::size_t> Filesystem::write(const Caller& caller, Ino ino, Handle handle,
                                      std::uint64_t offset, std::span<const std::byte> data,
                                      WriteFlags flags, block::Buffer* buffer) {
  if (meta::in_snapshots(ino)) return Reason::kReadOnly;
  Components* const live = impl_.get();
  Result<void> admitted = live->access.may_use(ino);
  if (admitted) admitted = live->authorship.admit_write(handle, flags);
  if (!admitted) {
    write_refused(ino, offset, data.size(), flags);
    return admitted.error();
  }
  return live->write_op.write(caller, ino, handle, offset, data, flags, buffer);
}

bool Filesystem::opened_direct(Handle handle) const { return impl_->opens.is_direct(handle); }

Result<void> Filesystem::flush(Ino ino, Handle handle, std::uint64_t lock_owner) {
  impl_->authorship.await_writer();
  return impl_->handle_ops.flush(ino, handle, lock_owner);
}

Result<void> Filesystem::release(Ino ino, Handle handle, std::uint64_t flock_owner) {
  return impl_->handle_ops.release(ino, handle, flock_owner);
}

Result<void> Filesystem::fsync(Ino ino, Handle handle, bool data_only) {
  const Time begin = rt::now();
  const Result<void> synced = tree_of(ino).fsync(ino, handle, data_only);
  impl_->sharing.note_sync(ino.family(), begin);
  return synced ? impl_->authorship.check() : synced;
}

Result<std::uint64_t> Filesystem::lseek(Ino ino, Handle, std::uint64_t offset, SeekWhat what) {
  return tree_of(ino).lseek(ino, offset, what);
}

Result<void> Filesystem::fallocate(const Caller& caller, Ino ino, Handle handle, int mode,
                                   std::uint64_t offset, std::uint64_t length) {
  ETCFS_TRY(const auto live, for_change(ino));
  ETCFS_CHECK(live->opens.check_overwrite(handle));
  return live->range_ops.fallocate(caller, ino, handle, mode, offset, length);
}

Result<std::uint64_t> Filesystem::copy_range(const Caller& caller, const CopyRange& asked) {
  ETCFS_TRY(const auto live, for_change(asked.to));
  ETCFS_CHECK(live->opens.check_overwrite(asked.to_handle));
  return live->range_ops.copy_range(caller, asked, meta::in_snapshots(asked.from) ? &volumes_->snapshot_tree : nullptr);
}

Result<OpenReply> Filesystem::opendir(Ino ino) {
  return tree_of(ino).opendir(ino);
}

Result<OpenReply> Filesystem::opendir(const Caller& caller, Ino ino, int open_flags) {
  return impl_->directory_lockers.open(caller.pid, ino, open_flags,
                                       [&] { return tree_of(ino).opendir(ino); });
}

Result<void> Filesystem::readdir(Ino ino, Handle, std::uint64_t offset, bool plus,
                                 const DirFiller& fill) {
  return tree_of(ino).readdir(ino, offset, plus, fill);
}

Result<void> Filesystem::releasedir(Ino ino, Handle handle) {
  volumes_->sessions.close(handle);
  impl_->directory_locks.on_close(ino, handle);
  return tree_of(ino).releasedir(handle);
}

Result<void> Filesystem::fsyncdir(Ino ino, Handle handle) {
  ETCFS_CHECK(impl_->access.may_use(ino));
  ETCFS_CHECK(tree_of(ino).fsyncdir(handle));
  return impl_->authorship.check();
}

Result<StatFs> Filesystem::statfs(Ino ino) { return tree_of(ino).statfs(ino); }

MountSummary Filesystem::summary() const { return impl_->status.summary(); }

void Filesystem::publish_metrics() { impl_->status.publish_metrics(); }

Result<std::string> Filesystem::getxattr(Ino ino, std::string_view name) {
  if (auto reply = impl_->control.get(name)) return std::move(*reply);
  return tree_of(ino).getxattr(ino, name);
}

Result<std::string> Filesystem::listxattr(const Caller& caller, Ino ino) {
  return tree_of(ino).listxattr(caller, ino);
}

Result<void> Filesystem::setxattr(const Caller& caller, Ino ino, std::string_view name,
                                  std::string_view value, XattrMode mode) {
  if (const auto reply = impl_->control.set(name, value)) return *reply;
  ETCFS_TRY(const auto live, for_change(ino));
  return live->xattr_ops.change(caller, ino, {name, value, mode});
}

Result<void> Filesystem::removexattr(const Caller& caller, Ino ino, std::string_view name) {
  ETCFS_TRY(const auto live, for_change(ino));
  return live->xattr_ops.change(caller, ino, {.name = name});
}

Result<LockRequest> Filesystem::getlk(Ino ino, const LockRequest& request) {
  return impl_->handle_ops.getlk(ino, request);
}

Result<void> Filesystem::setlk(const Caller& caller, Ino ino, Handle handle,
                               const LockRequest& request, bool wait) {
  if (request.type != LockRequest::Type::kUnlock) ETCFS_CHECK(impl_->access.may_use(ino));
  if (request.type != LockRequest::Type::kUnlock) ETCFS_CHECK(impl_->authorship.check());
  ETCFS_CHECK(volumes_->lock_budget.admit(ino, request));
  const Time begin = rt::now();
  const Result<void> done = impl_->handle_ops.setlk(caller, ino, handle, request, wait);
  impl_->sharing.note_advisory_lock(ino.family(), begin);
  return done;
}

Result<void> Filesystem::admit(const ProgramAccess& access) {
  ETCFS_CHECK(impl_->directory_lockers.admit(access));
  return impl_->shared_memory.admit(access);
}

meta::ControlReply Filesystem::control(Handle session, const meta::ControlRequest& request) {
  return volumes_->sessions.call(session, request);
}

Result<void> Filesystem::submit_control(Handle session, std::string_view request) {
  // The root was opened between two epochs, so no release would end the session.
  if (session == 0) return Reason::kNoAttribute;
  ETCFS_CHECK(impl_->authorship.check());
  return volumes_->sessions.submit(session, request);
}

Result<void> Filesystem::poll_control(Handle session, volume::PollArgument& out) {
  return volumes_->sessions.poll(session, out);
}

Result<void> Filesystem::sync() { return impl_->syncer.sync(); }

Result<void> Filesystem::syncfs() { return impl_->syncer.syncfs(); }

void Filesystem::reclaim_orphan(Ino ino) { impl_->reaper.enqueue(ino); }

Result<void> Filesystem::repair_manifest(SnapshotId id) { return volumes_->repairer.repair_manifest(id); }

std::string Filesystem::cached_path(Ino ino) const { return impl_->status.cached_path(ino); }

}  // namespace etcfs::fs
