// Finds out what this kernel's FUSE can do, by trying it on a private mount. Version numbers do not
// tell: vendors and stable kernels take features and fixes from later versions.
#pragma once

#include "base/result.h"

namespace etcfs::os {

struct KernelSupport {
  unsigned fuse_minor = 0;
  bool expires_names = false;   // FUSE_HAS_EXPIRE_ONLY
  bool skips_killpriv = false;  // FUSE_HANDLE_KILLPRIV_V2
  bool maps_direct = false;     // FUSE_DIRECT_IO_ALLOW_MMAP
  bool sends_tmpfile = false;   // FUSE_TMPFILE
  bool sends_statx = false;     // FUSE_STATX
  bool prunes = false;          // FUSE_NOTIFY_PRUNE

  // These describe a fuseblk mount. Below protocol 7.45 they are false without a loop device.
  bool sends_syncfs = false;
  bool releases_asynchronously = false;
  bool allows_writer = false;  // of the mounted device; tried only below protocol 7.45

  bool shows_stacks = false;  // KernelStack can read a caller's stack, and recognizes each step
};

// Needs the right to mount. Blocks the thread, for a quarter of a second on some kernels.
Result<KernelSupport> probe_kernel();

}  // namespace etcfs::os
