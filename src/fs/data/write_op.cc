#include "fs/data/write_op.h"

#include "fs/permissions/permissions.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kMappedPagePause = 200ms;

}  // namespace

Result<std::size_t> WriteOp::write(const Caller& caller, Ino ino, Handle handle,
                                   std::uint64_t offset, std::span<const std::byte> data,
                                   WriteFlags flags, block::Buffer* buffer) {
  if (data.empty()) return std::size_t{0};
  WriteRequest w{.offset = offset,
                 .data = data,
                 .append = flags.append && !flags.writeback,
                 .mapped = flags.writeback,
                 .clears_set_id = flags.kill_suidgid,
                 .bypasses_cache = flags.bypasses_cache};
  KernelCoherence::Write request(d_.kernel, ino, handle, w);
  w.sync_follows = (flags.sync || flags.dsync) && !request.direct();
  if ((flags.sync || flags.dsync) && request.direct()) d_.syncer.join_forwarded_commit(ino);
  const Result<void> begun = request.begin();
  const Result<std::size_t> written =
      begun ? route(caller, ino, handle, request, w, buffer) : begun.error();
  if (written && !w.mapped) d_.body.announce_growth(ino);
  // The next epoch repeats a fenced write.
  if (!written && !w.mapped && written.error() != Reason::kFenced) request.refuse(written.error());
  return written;
}

// Whether the call appends must be known before it is forwarded, and decides if it may be. Another
// node can come between the kernel's offset and the write whenever this waits for the lock.
Result<std::size_t> WriteOp::route(const Caller& caller, Ino ino, Handle handle,
                                   KernelCoherence::Write& request, WriteRequest& w,
                                   block::Buffer* buffer) {
  if (d_.router.has_abandoned(ino) && !w.mapped && !request.continues_append()) {
    request.before_wait();
    ETCFS_CHECK(d_.router.await_abandoned(ino));
  }
  for (;;) {
    if (request.depends_on_call()) {
      ETCFS_TRY(w.append, request.ask_caller(caller.pid));
    }
    if (const std::optional<Reason> refusal = request.refusal_of_call()) return *refusal;
    const Result<std::size_t> written = d_.router.run_once(
        Router::of_write(ino, w, request.direct() && !request.continues_append()),
        [&](Router::Remote& remote) -> forward::Forwarded<std::size_t> {
          if (request.depends_on_call()) return std::nullopt;
          return remote.write(caller, handle, request, w);
        },
        [&] { return write_here(caller, ino, handle, request, w, buffer); });
    if (written || written.error() != Reason::kRerouted) return written;
  }
}

Result<std::size_t> WriteOp::write_here(const Caller& caller, Ino ino, Handle handle,
                                        KernelCoherence::Write& request, WriteRequest& w,
                                        block::Buffer* buffer) {
  for (unsigned attempt = 1;; ++attempt) {
    ETCFS_TRY(const InodeRef file, lock(request, ino, w.mapped));
    if (request.depends_on_call()) {  // another node has had the lock meanwhile
      ETCFS_TRY(w.append, request.ask_caller(caller.pid));
      continue;
    }
    if (!permissions::may_write(file->rec(), w.append))
      return w.mapped ? request.lose(file, Reason::kPermission) : Reason::kPermission;

    const Pin pin = d_.runner.pin(file);
    request.prepare(*file);
    const auto written = d_.body.write(caller, file, w, buffer);
    if (!written) {
      if (!w.mapped && d_.runner.may_find_space(ino, written.error(), attempt)) continue;
      if (!w.mapped && d_.kernel.frees_holes_for(ino, written.error(), attempt)) continue;
      // The kernel sends a mapped page only once.
      if (w.mapped && written.error() == Reason::kDeviceFull && d_.lease.valid()) {
        rt::sleep_for(kMappedPagePause);
        continue;
      }
      return w.mapped ? request.lose(file, written.error()) : d_.lease.failure(written.error());
    }
    d_.reply_cache.record(caller, ino, handle, w.data.size());
    if (written->lost_privileges) d_.kernel.attributes_changed(ino);
    d_.body.finish_write(file, w);
    ETCFS_CHECK(request.complete(file, written->offset));
    return w.data.size();
  }
}

Result<InodeRef> WriteOp::lock(KernelCoherence::Write& request, Ino ino, bool mapped) {
  const auto try_lock = [&](Attempt& a) -> Result<InodeRef> {
    a.allow_rerouting();
    if (InodeRef pinned = request.pinned_file()) return pinned;
    auto file = a.regular_file(ino, LockMode::kExclusive);
    if (!file && file.error() == Reason::kRetry && !request.may_wait_for_lock()) return InodeRef{};
    return file;
  };
  for (;;) {
    ETCFS_TRY(InodeRef file,
              d_.runner.run(mapped ? Access::kWriteback : Access::kChange, try_lock));
    if (request.is_ready(file)) return file;
  }
}

}  // namespace etcfs::fs
