// ETXTBSY across nodes. The kernel protects the programs that run on its own node; a hold/ key says
// whether another node runs the file.
#include "fs/impl.h"

namespace etcfs::fs {
namespace {

// The end of a program reaches etcd with that node's next commit.
constexpr unsigned kChecks = 8;
constexpr Nanos kCheckInterval = 40ms;

}  // namespace

Result<void> refuse_running_program(Core& c, Ino ino) {
  if (ino.is_directory() || is_alone(c.d.membership)) return {};
  ETCFS_TRY(const bool possible, c.runner.run(Access::kRead, [&](Attempt& a) -> Result<bool> {
    ETCFS_TRY(const InodeRef file, a.inode(ino, LockMode::kExclusive));
    return (file->rec.mode & (S_IXUSR | S_IXGRP | S_IXOTH)) != 0 &&
           c.cache.family(ino.family()).held_elsewhere(ino);
  }));
  if (!possible) return {};
  for (unsigned check = 0; check < kChecks; ++check) {
    if (check > 0) rt::sleep_for(kCheckInterval);
    ETCFS_TRY(const bool running, c.open_refs.runs_elsewhere(ino));
    if (!running) return {};
  }
  return Reason::kTextBusy;
}

}  // namespace etcfs::fs
