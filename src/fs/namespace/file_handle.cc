// File handles (open_by_handle_at(2), NFS export). A handle is the inode number, which is the same
// on all nodes and is never reused.
#include "fs/impl.h"

namespace etcfs::fs {
namespace {

// Another node's mkdir reaches etcd well within this time.
constexpr Nanos kCommitDelay = 250ms;

// A lock on a family that does not exist yet would collide with the mkdir that creates it.
Result<bool> family_exists(Core& c, Ino ino) {
  if (ino.family() == kRenameFamily) return false;
  if (c.cache.find_family(ino.family())) return true;
  const Ino directory(ino.family(), 0);
  for (bool last = is_alone(c.d.membership) || c.removed.contains(directory);; last = true) {
    for (const Ino member : {ino, directory}) {
      ETCFS_TRY(const auto reply,
                c.reader.range({.key = c.d.keys.inode(member), .keys_only = true}));
      if (!reply.kvs.empty()) return true;
    }
    if (last) return false;
    rt::sleep_for(kCommitDelay);
  }
}

}  // namespace

Result<Entry> Filesystem::lookup_handle(Ino ino) {
  Impl& c = *impl_;
  ETCFS_TRY(const bool exists, family_exists(c, ino));
  if (!exists) return Reason::kStale;
  return c.runner.run(Access::kRead, [&](Attempt& a) -> Result<Entry> {
    ETCFS_TRY(const InodeRef inode, a.inode(ino, LockMode::kShared));
    if (inode->rec.nlink == 0) return Reason::kStale;
    const AttrReply reply = c.replies.reply_of(*inode);
    return Entry{ino, reply.attr, reply.attr_timeout};
  });
}

Result<Entry> Filesystem::lookup_parent(Ino directory) {
  ETCFS_TRY(const Ino parent, impl_->runner.run(Access::kRead, [&](Attempt& a) -> Result<Ino> {
    ETCFS_TRY(const InodeRef inode, a.inode(directory, LockMode::kShared));
    return inode->rec.parent;
  }));
  return lookup_handle(parent);
}

}  // namespace etcfs::fs
