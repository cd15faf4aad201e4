// Advisory locks: see core/advisory.h.
#include "fs/impl.h"

namespace etcfs::fs {

Result<LockRequest> Filesystem::getlk(Ino ino, const LockRequest& request) {
  const Result<LockRequest> found = impl_->advisory.find(ino, request);
  ETCFS_CHECK(impl_->lease.wait());
  return found;
}

Result<void> Filesystem::setlk(const Caller& caller, Ino ino, Handle handle,
                               const LockRequest& request, bool wait) {
  Impl& c = *impl_;
  ETCFS_CHECK(c.opens.take_lock_loss(handle));
  if (request.type == LockRequest::Type::kUnlock) return c.advisory.unlock(ino, request);
  // Before it is granted: the descriptor may be closed by then.
  c.opens.add_lock_owner(handle, request.owner);
  const Result<void> locked = c.advisory.lock(caller, ino, request, wait);
  // With the epoch the lock is gone, and what stood in its way may be.
  if (const Result<void> proof = c.lease.wait(); !proof) {
    if (locked && proof.error() == Reason::kTimeout) (void)c.advisory.unlock(ino, request);
    return proof;
  }
  return locked;
}

}  // namespace etcfs::fs
