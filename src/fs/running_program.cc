// ETXTBSY across nodes. The kernel protects the programs that run on its own node; a hold/ key says
// whether another node runs the file.
#include "fs/impl.h"

namespace etcfs::fs {
namespace {

// The end of a program reaches etcd with that node's next commit.
constexpr unsigned kChecks = 8;
constexpr Nanos kCheckInterval = 40ms;

Result<bool> runs_elsewhere(Core& c, Ino ino) {
  const std::string prefix = c.d.keys.holds(ino);
  ETCFS_TRY(const auto holds, c.reader.range({.key = prefix, .end = meta::prefix_end(prefix)}));
  for (const meta::KeyValue& hold : holds.kvs) {
    const auto key = c.d.keys.parse_hold(hold.key);
    if (!key || key->node == c.d.guard.node()) continue;
    ETCFS_TRY(const Epoch epoch, meta::decode_hold(hold.value));
    ETCFS_TRY(const bool executing, meta::decode_hold_executing(hold.value));
    if (executing && c.d.membership.is_current(key->node, epoch)) return true;
  }
  return false;
}

}  // namespace

Result<void> refuse_running_program(Core& c, Ino ino) {
  if (ino.is_directory() || c.alone()) return {};
  ETCFS_TRY(const bool possible, c.run(false, [&](Attempt& a) -> Result<bool> {
    ETCFS_TRY(const InodeRef file, a.inode(ino, LockMode::kExclusive));
    return (file->rec.mode & (S_IXUSR | S_IXGRP | S_IXOTH)) != 0 &&
           c.cache.family(ino.family()).held_elsewhere(ino);
  }));
  if (!possible) return {};
  for (unsigned check = 0; check < kChecks; ++check) {
    if (check > 0) rt::sleep_for(kCheckInterval);
    ETCFS_TRY(const bool running, runs_elsewhere(c, ino));
    if (!running) return {};
  }
  return Reason::kTextBusy;
}

}  // namespace etcfs::fs
