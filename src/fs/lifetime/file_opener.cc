#include "fs/lifetime/file_opener.h"

#include <fcntl.h>
#include <sys/stat.h>

#include "fs/lifecycle/lease_monitor.h"
#include "meta/schema/volumes.h"

namespace etcfs::fs {
namespace {

// The end of a program reaches etcd with that node's next commit.
constexpr unsigned kChecks = 8;
constexpr Nanos kCheckInterval = 40ms;

}  // namespace

OpenReply FileOpener::open(Ino ino, int flags, bool directory) {
  const bool direct = !directory && d_.kernel.must_bypass_cache(ino, flags);
  const Handle handle = d_.opens.open(ino, flags, directory, direct);
  if (may_map_writable(flags) && d_.opens.info(ino)->read_writers == 1)
    d_.kernel.note_mappable(ino, true);
  if (flags & kOpenForExec) d_.open_refs.publish_execution(ino, *d_.opens.info(ino));
  // The kernel's cache is valid under the lock, and is invalidated at its release.
  return {.handle = handle, .keep_cache = true, .direct_io = direct, .cache_readdir = directory};
}

Result<void> FileOpener::close(Handle handle) {
  const OpenFile* open = d_.opens.file(handle);
  if (!open) return Reason::kInvalid;
  const Ino ino = open->ino;
  const int flags = open->flags;
  if (!ino.is_directory() && !meta::in_snapshots(ino) && !(flags & O_PATH)) {
    d_.kernel.note_closing(ino);
    if (d_.opens.info(ino)->user_handles == 1) d_.kernel.retain(ino);
  }
  const OpenInfo rest = d_.opens.close(handle);
  if (may_map_writable(flags) && rest.read_writers == 0) d_.kernel.note_mappable(ino, false);
  if (flags & kOpenForExec) d_.open_refs.publish_execution(ino, rest);
  if (rest.handles > 0 || ino.is_directory()) return {};
  if (rest.published) {
    // Appended at once, so that a deletion or a new reference follows it in the stream.
    d_.reaper.check_after_close(ino, d_.open_refs.withdraw(ino));
    return {};
  }
  if (rest.witnessed) d_.open_refs.withdraw(ino);
  if (const InodeRef file = d_.cache.find_file(ino); file && file->rec().nlink == 0)
    d_.reaper.delete_orphan(file);
  return {};
}

Result<void> FileOpener::refuse_running_program(Ino ino, LockMode mode) {
  if (ino.is_directory() || is_alone(d_.membership)) return {};
  ETCFS_TRY(const bool possible, d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<bool> {
    ETCFS_TRY(const InodeRef file, a.inode(ino, mode));
    if ((file->rec().mode & (S_IXUSR | S_IXGRP | S_IXOTH)) == 0) return false;
    ETCFS_CHECK(a.inode(ino, LockMode::kExclusive));
    return d_.cache.family(ino.family()).peers.is_open(ino);
  }));
  if (!possible) return {};
  for (unsigned check = 0; check < kChecks; ++check) {
    if (check > 0) rt::sleep_for(kCheckInterval);
    ETCFS_TRY(const bool running, d_.open_refs.runs_elsewhere(ino));
    if (!running) return {};
  }
  return Reason::kTextBusy;
}

}  // namespace etcfs::fs
