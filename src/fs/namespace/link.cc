#include "fs/data/name_barrier.h"
#include "fs/impl.h"

namespace etcfs::fs {
namespace {
constexpr std::uint32_t kMaxLinks = 65000;
}

Result<Entry> Filesystem::link(const Caller& caller, Ino ino, Ino new_parent,
                               std::string_view new_name) {
  Impl& c = *impl_;
  ETCFS_CHECK(check_name(new_name));
  if (ino.is_directory()) return Reason::kPermission;
  struct Out {
    Entry entry;
    StepNo step;
  };
  c.limits.settle();
  NameBarrier barrier(c.barriers);
  ETCFS_TRY(Out out, c.runner.run(Access::kChange, [&](Attempt& a) -> Result<Out> {
    if (c.removed.contains(new_parent)) return Reason::kNotFound;
    FamilyState* dir = a.names(new_parent.family(), LockMode::kExclusive);
    auto inode = a.inode(ino, LockMode::kExclusive);
    if (!dir) return Reason::kRetry;
    if (!inode) return inode.error();
    if (!dir->dir) return Reason::kNotFound;
    ETCFS_CHECK(a.require_absent(*dir, new_name));
    if (c.limits.full()) return Reason::kMetadataFull;
    InodeState& file = **inode;
    if (permissions::is_immutable(dir->dir->rec) || permissions::is_protected(file.rec))
      return Reason::kPermission;
    const OpenInfo* open = c.opens.info(ino);
    if (file.rec.nlink == 0 && !(open && open->linkable)) return Reason::kNotFound;
    if (file.rec.nlink >= kMaxLinks) return Reason::kTooManyLinks;
    ETCFS_CHECK(barrier.require(a, *inode));
    const WallTime when = wall_now();
    Transaction txn(c.store);
    if (file.rec.nlink++ == 0) {
      txn.erase_orphan(ino);
      c.opens.note_linked(ino);
    }
    file.rec.ctime = when;
    const auto type = static_cast<std::uint8_t>((file.rec.mode & 0170000) >> 12);
    DirEntry entry{ino, dir->dir->rec.next_cookie++, type, Time{}};
    c.writer.put(txn, file);
    txn.put_entry(*dir, new_name, entry);
    c.writer.put_modified(txn, *dir->dir, when);
    Out o;
    o.step = txn.commit();
    c.reply_cache.record(caller, ino);
    o.entry = c.replies.entry_of(*dir, *dir->find(new_name), *inode);
    return o;
  }));
  return c.runner.finish(out.step, out.entry);
}

}  // namespace etcfs::fs
