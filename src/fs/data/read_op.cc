#include "fs/data/read_op.h"

#include <utility>

namespace etcfs::fs {

Result<ReadReply> ReadOp::read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                               bool direct) {
  if (direct) ETCFS_CHECK(d_.router.await_abandoned(ino));
  // Pages need the lock.
  return d_.router.run(
      {ino, direct ? Use::kRead : Use::kCached},
      [&](Router::Remote& remote) { return remote.read(offset, size); },
      [&] { return read_here(ino, handle, offset, size, direct); });
}

Result<ReadReply> ReadOp::read_here(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                                    bool direct) {
  KernelCoherence::Read request(d_.kernel, ino, handle, offset, size, direct);
  // Not earlier, because invalidations must know of the locked pages.
  if (!direct) ETCFS_CHECK(d_.router.await_abandoned(ino));
  for (bool may_read_ahead = offset == 0 && !direct;;) {
    request.wait_for_turn();
    ETCFS_TRY(const InodeRef file, d_.runner.run(Access::kRead, [&](Attempt& a) {
      a.allow_rerouting();
      return a.regular_file(ino, request.choose_lock());
    }));
    if (std::exchange(may_read_ahead, false) && d_.body.read_ahead(file)) continue;
    if (!request.has_turn(*file)) continue;
    if (KernelCoherence::Read::Pass pass(request, file); pass.admitted()) {
      Result<ReadReply> data = d_.body.read(file, offset, size, request.wants_copy());
      if (!data || pass.complete()) return data;
    }
    ETCFS_CHECK(request.reserve_holes(file));
  }
}

}  // namespace etcfs::fs
