#include "fs/data/write_op.h"

#include "fs/permissions/permissions.h"

namespace etcfs::fs {

Result<std::size_t> WriteOp::write(const Caller& caller, Ino ino, Handle handle,
                                   std::uint64_t offset, std::span<const std::byte> data,
                                   WriteFlags flags, block::Buffer* buffer) {
  if (data.empty()) return std::size_t{0};
  const WriteRequest w{offset, data, flags.append && !flags.writeback, flags.writeback,
                       flags.kill_suidgid};
  KernelCoherence::Write request(d_.kernel, ino, handle, w);
  ETCFS_CHECK(request.begin());
  ETCFS_TRY(const InodeRef file, lock(request, ino, w.mapped));
  if (!permissions::may_write(file->rec, w.append))
    return request.refuse(file, Reason::kPermission);

  const Pin pin(d_.cache, file);
  request.prepare(*file);
  const auto at = d_.io.write(file, offset, data, w.append, buffer, w.mapped);
  if (!at) {
    const Result<std::size_t> reply = request.refuse(file, at.error());
    return w.mapped ? reply : d_.lease.failure(at.error());
  }
  d_.reply_cache.record(caller, ino, handle, data.size());
  if ((flags.sync || flags.dsync) && !request.direct())
    d_.io.begin_write_back(file);  // an FSYNC follows
  d_.writer.remove_privileges(caller, *file, w.clears_set_id);
  if (!w.mapped) d_.cut.commit(file);
  ETCFS_CHECK(request.complete(file, *at));
  return data.size();
}

Result<InodeRef> WriteOp::lock(KernelCoherence::Write& request, Ino ino, bool mapped) {
  const auto try_lock = [&](Attempt& a) -> Result<InodeRef> {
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
