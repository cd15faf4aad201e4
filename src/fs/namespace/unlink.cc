#include <sys/stat.h>

#include "fs/impl.h"

namespace etcfs::fs {

Result<void> Filesystem::unlink(const Caller& caller, Ino parent, std::string_view name) {
  Impl& c = *impl_;
  ETCFS_CHECK(check_name(name));
  ETCFS_TRY(StepNo done, c.runner.run(Access::kChange, [&](Attempt& a) -> Result<StepNo> {
    if (c.removed.contains(parent)) return Reason::kNotFound;
    FamilyState* dir = a.names(parent.family(), LockMode::kExclusive);
    if (!dir) {
      a.hint(parent.family(), {LockMode::kExclusive, LockMode::kExclusive});
      a.foresee_change(parent.family(), name);
      return Reason::kRetry;
    }
    if (!dir->dir) return Reason::kNotFound;
    ETCFS_TRY(DirEntry * entry, a.existing(*dir, name));
    if (entry->type == static_cast<std::uint8_t>(FileType::kDirectory)) return Reason::kIsDirectory;
    ETCFS_TRY(InodeRef inode, a.named_or_substitute(*entry, parent, LockMode::kExclusive));
    if (!permissions::may_remove(caller, dir->dir->rec, inode->rec)) return Reason::kPermission;
    const WallTime when = wall_now();
    Transaction txn(c.store);
    txn.erase_entry(*dir, name);
    c.reaper.drop_link(inode, when, txn);
    c.writer.put_modified(txn, *dir->dir, when);
    c.reply_cache.record(caller, parent);
    return txn.commit();
  }));
  return c.runner.finish(done);
}

Result<void> Filesystem::rmdir(const Caller& caller, Ino parent, std::string_view name) {
  Impl& c = *impl_;
  ETCFS_CHECK(check_name(name));
  ETCFS_TRY(StepNo done, c.runner.run(Access::kChange, [&](Attempt& a) -> Result<StepNo> {
    if (c.removed.contains(parent)) return Reason::kNotFound;
    FamilyState* dir = a.names(parent.family(), LockMode::kExclusive);
    if (!dir) return Reason::kRetry;
    if (!dir->dir) return Reason::kNotFound;
    ETCFS_TRY(DirEntry * entry, a.existing(*dir, name));
    if (entry->type != static_cast<std::uint8_t>(FileType::kDirectory))
      return Reason::kNotDirectory;
    FamilyState* victim = a.names(entry->ino.family(), LockMode::kExclusive);
    if (!victim) return Reason::kRetry;
    ETCFS_TRY(const InodeRef inode, a.named_or_substitute(*entry, parent, LockMode::kExclusive));
    if (!permissions::may_remove(caller, dir->dir->rec, inode->rec)) return Reason::kPermission;
    // A damaged directory loses only its name; fsck reconnects its entries.
    if (victim->dir && !victim->entries.empty()) return Reason::kNotEmpty;
    if (!a.complete(*victim)) return Reason::kRetry;
    const WallTime when = wall_now();
    Transaction txn(c.store);
    txn.erase_entry(*dir, name);
    if (victim->dir) c.deleter.delete_directory(*victim, txn);
    dir->dir->rec.nlink--;
    c.writer.put_modified(txn, *dir->dir, when);
    c.reply_cache.record(caller, parent);
    return txn.commit();
  }));
  return c.runner.finish(done);
}

}  // namespace etcfs::fs
