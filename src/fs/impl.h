// Private to fs: how Filesystem's operations reach the core.
#pragma once

#include <fcntl.h>
#include <sys/stat.h>

#include "cluster/etcd_care.h"
#include "fs/core/core.h"
#include "fs/data/mover.h"
#include "fs/data/refused_pages.h"
#include "fs/data/split_appends.h"
#include "fs/mount/inode_counter.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {

struct Filesystem::Impl : Core {
  using Core::Core;
};

}  // namespace etcfs::fs
