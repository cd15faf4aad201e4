// Marks an open that a thread of the daemon makes on its own mount.
#pragma once

#include <fcntl.h>

namespace etcfs::fs {

// For the flags of Filesystem::open(). The kernel never passes O_NOCTTY on.
inline constexpr int kOpenByDaemon = O_NOCTTY;

}  // namespace etcfs::fs
