// SharedMemory: mapped files that programs on several nodes use as shared memory, like the index of
// SQLite's WAL (docs/architecture/advisory-locks.md#mapped-files-as-shared-memory).
//
// Such programs never sync the file. Each holds a read lock while it is attached, and they rebuild
// the contents only if nobody is. The survivors of a dead node would trust an older version.
#pragma once

#include "fs/advisory/advisory.h"
#include "fs/data/syncer.h"
#include "fs/kernel/coherence.h"

namespace etcfs::fs {

class SharedMemory {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const OpenFileTable& opens;
    const Advisory& advisory;
    Syncer& syncer;
  };
  explicit SharedMemory(const Deps& deps) : d_(deps) {}

  // A local program has the file open with O_RDWR and holds a POSIX read lock, and other nodes may
  // hold locks too.
  bool is_attached(Ino ino) const;
  // If the request ends a write lock on such a file, makes the stores of its mappings durable,
  // which blocks. Fails only after a fence.
  Result<void> before_lock_change(Ino ino, const LockRequest& request);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
