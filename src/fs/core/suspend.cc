// Suspension (design section 9; I7). A node that cannot prove its life answers nothing past its
// deadline, and what the kernel would answer by itself is gone by then: attributes and names run
// out at the deadline, pages and listings are dropped here. That begins a quarter of the TTL
// earlier; from then on operations wait (Core::run), so that nothing new is cached. What a mapping
// has made dirty comes back as WRITEs while it is dropped: those are taken, also past the deadline,
// and kept in memory.
//
// When a beat is proven again all goes on. When the epoch is lost, whoever holds this Filesystem
// drops what is left (abandon()) before another one takes its place.
#include <algorithm>

#include "base/log.h"
#include "fs/impl.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

void Filesystem::keep_locked(const Parked& request) {
  Impl& c = *impl_;
  c.pending.add(
      request.write ? PendingIo::kWrite : PendingIo::kRead, request.ino,
      {.begin = request.offset, .end = request.offset + request.size, .direct = request.direct});
}

}  // namespace etcfs::fs
