// Private to fs: how Filesystem's operations reach the core.
#pragma once

#include <fcntl.h>
#include <linux/capability.h>
#include <sys/stat.h>

#include "cluster/etcd_care.h"
#include "fs/core/core.h"
#include "fs/inode_counter.h"
#include "fs/mover.h"
#include "fs/refused_pages.h"

namespace etcfs::fs {

inline bool writes(int open_flags) { return (open_flags & O_ACCMODE) != O_RDONLY; }

// Where etcd is at our ceiling, what makes a new record is refused with kMetadataFull. The first
// blocks until it is known whether that is so.
inline void await_metadata_room(Core& c) {
  if (c.d.etcd) c.d.etcd->settle();
}
// The kernel asks who owns a file of what it knew; another node may have given it away since.
inline bool acts_as_owner(const Caller& caller, std::uint32_t owner) {
  return caller.uid == 0 || caller.uid == owner || !caller.capable || caller.capable(CAP_FOWNER);
}
// The same for who removes or renames an entry of a sticky directory.
inline bool may_remove(const Caller& caller, const meta::Inode& dir, const meta::Inode& what) {
  return !(dir.mode & S_ISVTX) || caller.uid == dir.uid || acts_as_owner(caller, what.uid);
}
inline bool metadata_full(const Core& c) { return c.d.etcd && c.d.etcd->full(); }

// file_ops.cc: a regular file under its exclusive lock, for a change of its data; kInvalid for any
// other kind. Blocks.
Result<InodeRef> regular_for_change(Core& c, Ino ino);
// What a change of a file's data takes away: security.capability, and with `suidgid` the set-id
// bits.
void take_privileges(Core& c, InodeState& inode, bool suidgid);

// xattr.cc: a setxattr of this name discards what is free.
inline constexpr std::string_view kTrimRequest = "system.etcfs.trim";

struct Filesystem::Impl : Core {
  using Core::Core;
  Mover mover{*this};
  InodeCounter inode_counter{d.kv, d.keys, d.stream};
  RefusedPages refused{*this};
};

}  // namespace etcfs::fs
