#include "fuse/procfs/write_checks.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "fuse/caller_info.h"
#include "os/kernel_stack.h"

namespace etcfs::fuse {
namespace {

// An open checks a directory only to create a file in it.
bool opens_to_write(std::uint64_t flags, bool directory) {
  if (directory) return (flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE;
  return (flags & O_ACCMODE) != O_RDONLY || (flags & O_TRUNC) != 0;
}

bool asks_to_write(const SystemCall& call, bool directory) {
  switch (call.number) {
#ifdef SYS_link
    case SYS_link:
#endif
    case SYS_linkat:
      return directory;  // a failed check of the source would give EPERM
    case SYS_faccessat:
    case SYS_faccessat2:
      return (call.arguments[2] & W_OK) != 0;
    case SYS_openat:
      return opens_to_write(call.arguments[2], directory);
#ifdef SYS_open  // newer architectures have only the calls that end in "at"
    case SYS_access:
      return (call.arguments[1] & W_OK) != 0;
    case SYS_open:
      return opens_to_write(call.arguments[1], directory);
    case SYS_creat:
    case SYS_mkdir:
    case SYS_mknod:
    case SYS_symlink:
    case SYS_unlink:
    case SYS_rmdir:
    case SYS_utime:
    case SYS_utimes:
#endif
    case SYS_mkdirat:
    case SYS_mknodat:
    case SYS_symlinkat:
    case SYS_unlinkat:
    case SYS_bind:
    case SYS_connect:
    case SYS_truncate:
    case SYS_utimensat:
    case SYS_setxattr:
    case SYS_lsetxattr:
    case SYS_fsetxattr:
    case SYS_removexattr:
    case SYS_lremovexattr:
    case SYS_fremovexattr:
      return true;
    default:
      return false;
  }
}

bool renames(const SystemCall& call) {
#ifdef SYS_rename
  if (call.number == SYS_rename || call.number == SYS_renameat) return true;
#endif
  return call.number == SYS_renameat2;
}

bool removes(const SystemCall& call) {
#ifdef SYS_unlink
  if (call.number == SYS_unlink || call.number == SYS_rmdir) return true;
#endif
  return call.number == SYS_unlinkat;
}

// An ACL grants no more than the group bits.
bool mode_denies_writing(const fs::Caller& caller, const fs::Attr& inode) {
  return caller.uid != 0 && !(inode.mode & (caller.uid == inode.uid ? S_IWUSR : S_IWGRP | S_IWOTH));
}

}  // namespace

bool is_write_check(const fs::Caller& caller, const fs::Attr& inode) {
  // FIFOs, sockets and devices stay writable, and the kernel checks no symbolic link.
  if (!S_ISREG(inode.mode) && !S_ISDIR(inode.mode)) return false;
  const std::optional<SystemCall> call = await_system_call(caller.pid);
  if (!call) return false;
  // A rename that the kernel permits gets its error from the request, which has both directories.
  const bool writes = renames(*call) ? mode_denies_writing(caller, inode)
                                     : asks_to_write(*call, S_ISDIR(inode.mode));
  return writes && os::KernelStack::of(caller.pid).checks_target(S_ISDIR(inode.mode));
}

bool is_removal_lookup(std::int32_t tid) {
  const std::optional<SystemCall> call = await_system_call(tid);
  return call && removes(*call) && os::KernelStack::of(tid).looks_up_last_name();
}

}  // namespace etcfs::fuse
