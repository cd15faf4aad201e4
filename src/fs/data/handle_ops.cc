#include "fs/data/handle_ops.h"

#include <fcntl.h>

#include <utility>

#include "fs/lifecycle/task_set.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kSizeWaitOfGrant = 500ms;  // the holder of the file's lock may be dead
constexpr Nanos kLockerPatience = 100ms;

}  // namespace

Result<OpenReply> HandleOps::open(const Caller& caller, Ino ino, int open_flags) {
  std::optional<std::uint64_t> size_at_arrival = d_.kernel.cached_size(ino);
  d_.kernel.wait_for_refused_pages(ino);
  if (!size_at_arrival) size_at_arrival = d_.router.told_size(ino);
  return d_.router.run(
      Router::of_open(ino, open_flags),
      [&](Router::Remote& remote) { return remote.open(caller, open_flags); },
      [&] { return open_here(caller, ino, open_flags, size_at_arrival); });
}

Result<OpenReply> HandleOps::open_here(const Caller& caller, Ino ino, int open_flags,
                                       std::optional<std::uint64_t> size_at_arrival) {
  bool truncate = open_flags & O_TRUNC;
  if (writes(open_flags) || truncate)
    ETCFS_CHECK(d_.opener.refuse_running_program(ino, d_.kernel.lock_to_open(ino, open_flags)));
  if (truncate) ETCFS_CHECK(d_.opens.check_placed(ino));
  for (bool may_prefetch = !truncate;;) {
    const int remaining = truncate ? open_flags : open_flags & ~O_TRUNC;
    ETCFS_TRY(const InodeRef target,
              d_.runner.run(truncate ? Access::kDelete : Access::kRead, [&](Attempt& a) {
                if (remaining == open_flags) a.allow_rerouting();  // not after the truncation
                return a.inode(ino, d_.kernel.lock_to_open(ino, remaining));
              }));
    if (target->is_dir()) return Reason::kIsDirectory;
    if (writes(open_flags)) ETCFS_CHECK(d_.runner.access().may_change(target->rec().volume));
    if (!permissions::flags_allow_open(target->rec(), open_flags)) return Reason::kPermission;
    if (std::exchange(may_prefetch, false) && d_.body.prefetch_if_shared(target)) continue;
    if (!truncate || !target->is_regular()) {
      const OpenReply reply = d_.opener.open(ino, open_flags, false);
      if (!(open_flags & O_TRUNC)) d_.kernel.note_opened(*target, size_at_arrival);
      d_.reply_cache.record(caller, ino, reply.handle);
      return reply;
    }
    const Pin pin = d_.runner.pin(target);
    ETCFS_TRY(const DataBody::Changed emptied, d_.body.empty_for_open(caller, target));
    d_.reply_cache.record(caller, ino);  // a replay must not truncate again
    if (emptied.lost_privileges) d_.kernel.attributes_changed(ino);
    d_.body.finish_open(emptied);
    truncate = false;
  }
}

Result<void> HandleOps::flush(Ino ino, Handle handle, std::uint64_t lock_owner) {
  d_.kernel.note_handle_used(ino, handle);
  ETCFS_CHECK(d_.router.await_abandoned());
  const OpenFile* file = d_.opens.file(handle);
  const bool writer = file && writes(file->flags);
  locks_.flush(ino, handle, lock_owner);
  d_.shared_memory.after_release(ino);
  d_.body.announce_deletion(ino);
  ETCFS_CHECK(d_.lease.wait());  // or a loss through fencing would go unreported
  return writer ? d_.kernel.take_write_error(ino, handle)
                : Result<void>{};  // readers get errors only from fsync
}

Result<void> HandleOps::release(Ino ino, Handle handle, std::uint64_t flock_owner) {
  while (!d_.router.await_abandoned()) continue;  // RELEASE cannot time out
  // A replayed RELEASE may carry a number that now belongs to another file.
  if (const OpenFile* file = d_.opens.file(handle); file && file->ino != ino)
    return Reason::kInvalid;
  d_.kernel.note_handle_used(ino, handle);
  if (const OpenInfo* info = d_.opens.info(ino); info && info->user_handles == 1)
    d_.kernel.note_no_write_in_progress(ino);
  locks_.release(ino, handle, flock_owner);
  d_.shared_memory.after_release(ino);
  const OpenFile* file = d_.opens.file(handle);
  if (file && writes(file->flags) && d_.opens.info(ino)->writers == 1)
    d_.router.note_last_writer_closed(ino);
  return d_.opener.close(handle);
}

Result<LockRequest> HandleOps::getlk(Ino ino, const LockRequest& request) {
  const Result<LockRequest> found = d_.advisory.find(ino, request);
  ETCFS_CHECK(d_.lease.wait());
  return found;
}

Result<void> HandleOps::setlk(const Caller& caller, Ino ino, Handle handle,
                              const LockRequest& request, bool wait) {
  ETCFS_CHECK(d_.router.await_abandoned());
  ETCFS_CHECK(d_.opens.take_lock_loss(handle));
  ETCFS_CHECK(d_.shared_memory.before_lock_change(ino, request));
  if (request.type == LockRequest::Type::kUnlock) {
    const Result<void> unlocked = d_.advisory.unlock(ino, request);
    if (unlocked) d_.shared_memory.after_release(ino);
    return unlocked;
  }
  LockOrigin origin = identify_locker(handle);
  if (wait) ETCFS_CHECK(d_.opens.admit_waiter(origin.taker));
  const Result<void> locked = locks_.lock(caller, ino, handle, request, wait);
  if (locked) await_size(ino, handle);
  // Without a lease, neither a grant nor a conflict is certain.
  ETCFS_CHECK(locked ? await_lease_for_grant(ino, request) : d_.lease.wait());
  if (!locked) return locked;
  if (d_.shared_memory.forbids(ino, request) && !d_.advisory.overlaps_own_lock(ino, request)) {
    ETCFS_CHECK(d_.advisory.unlock(ino, request));  // the request has waited for the dead node
    return setlk(caller, ino, handle, request, wait);
  }
  origin.since = rt::now();
  origin.pid = request.pid;
  d_.advisory.note_granted(ino, request, origin);
  d_.shared_memory.after_grant(ino);
  return {};
}

// A failed request must leave the owner's locks as they were. A grant that has replaced one of them
// cannot be undone, so it does not time out.
Result<void> HandleOps::await_lease_for_grant(Ino ino, const LockRequest& request) {
  for (;;) {
    const Result<void> renewed = d_.lease.wait();
    if (renewed || renewed.error() != Reason::kTimeout) return renewed;
    if (d_.advisory.overlaps_own_lock(ino, request)) continue;
    (void)d_.advisory.unlock(ino, request);
    return renewed;
  }
}

// Blocks for a new process, which may exit as soon as it has its reply.
LockOrigin HandleOps::identify_locker(Handle handle) {
  const RequestContext* request = RequestContext::current();
  const OpenFile* file = d_.opens.file(handle);
  if (!d_.processes || !request || !file) return {.handle = handle};
  const Time opened = file->opened;
  // Only once: that thread may have exited, and each lookup keeps its id in the table.
  if (!file->opener_process) d_.opens.set_opener(handle, d_.processes->identify(file->opener));
  LockOrigin origin{.handle = handle,
                    .taker = d_.processes->identify(request->caller()),
                    .opener = file->opener_process};
  d_.processes->await(origin.taker, kLockerPatience);
  d_.processes->await(origin.opener, kLockerPatience);
  if (id_of(origin.opener).started > opened) origin.opener = nullptr;  // its id was reused
  return origin;
}

// The kernel ends an asynchronous read of a direct descriptor at its cached size. A program that
// has not chosen such a descriptor expects to read what the lock's last holder has appended. The
// grant stands even if the refresh fails or is late.
void HandleOps::await_size(Ino ino, Handle handle) {
  const OpenFile* file = d_.opens.file(handle);
  if (!file || !file->direct || (file->flags & (O_ACCMODE | O_APPEND | O_DIRECT)) != O_RDWR) return;
  if (d_.kernel.has_current_size(ino) || d_.lifecycle.closed()) return;
  TaskSet refresh(d_.lifecycle);
  refresh.start([this, ino] { refresh_size(ino); });
  refresh.wait_for(kSizeWaitOfGrant);
}

// Taking the lock would interrupt a node that serves the family.
void HandleOps::refresh_size(Ino ino) {
  const GatePass pass = d_.lifecycle.enter();
  if (!pass) return;
  if (d_.router.remote(ino).getattr()) return;
  const Result<InodeRef> file = d_.runner.lock_inode(Access::kRead, ino, LockMode::kShared);
  if (file && !(*file)->gone()) d_.kernel.refresh_size(*file);
}

}  // namespace etcfs::fs
