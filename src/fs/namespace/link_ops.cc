#include "fs/namespace/link_ops.h"

#include <cstdint>

#include "fs/namespace/volume_boundary.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {
namespace {

constexpr std::uint32_t kMaxLinks = 65000;

}  // namespace

Result<Entry> LinkOps::link(const Caller& caller, Ino ino, Ino new_parent,
                            std::string_view new_name) {
  ETCFS_CHECK(check_name(new_name));
  if (ino.is_directory()) return Reason::kPermission;
  struct Out {
    Entry entry;
    StepNo step;
  };
  d_.limits.settle();
  NameBarrier barrier(d_.barriers);
  ETCFS_TRY(Out out, d_.runner.run(Access::kChange, [&](Attempt& a) -> Result<Out> {
    if (d_.removed.contains(new_parent)) return Reason::kNotFound;
    FamilyState* dir = a.names(new_parent.family(), LockMode::kExclusive);
    auto inode = a.inode(ino, LockMode::kExclusive);
    if (!dir) return Reason::kRetry;
    if (!inode) return inode.error();
    if (!dir->dir()) return Reason::kNotFound;
    if (is_snapshots_name(*dir->dir(), new_name)) return Reason::kExists;
    ETCFS_CHECK(a.require_absent(*dir, new_name));
    if ((*inode)->rec.volume != dir->dir()->rec.volume) return Reason::kCrossVolume;
    if (d_.limits.full()) return Reason::kMetadataFull;
    InodeState& file = **inode;
    if (permissions::is_immutable(dir->dir()->rec) || permissions::is_protected(file.rec))
      return Reason::kPermission;
    const OpenInfo* open = d_.opens.info(ino);
    if (file.rec.nlink == 0 && !(open && open->linkable)) return Reason::kNotFound;
    if (file.rec.nlink >= kMaxLinks) return Reason::kTooManyLinks;
    ETCFS_CHECK(a.require_quota(file.rec.volume, {.metadata = meta::entry_usage(new_name)}));
    ETCFS_CHECK(barrier.require(a, *inode));
    const WallTime when = wall_now();
    Transaction txn(d_.store);
    if (file.rec.nlink++ == 0) {
      txn.erase_orphan(ino);
      d_.opens.note_linked(ino);
    }
    file.rec.ctime = when;
    const auto type = static_cast<std::uint8_t>((file.rec.mode & 0170000) >> 12);
    DirEntry entry{ino, dir->dir()->rec.next_cookie++, type};
    d_.writer.put(txn, file);
    txn.put_entry(*dir, new_name, entry);
    d_.writer.put_modified(txn, *dir->dir(), when);
    Out o;
    o.step = txn.commit();
    d_.reply_cache.record(caller, ino);
    o.entry = d_.kernel.reply_entry(*dir, *dir->names.find(new_name), *inode);
    return o;
  }));
  return d_.runner.finish(new_parent, out.step, out.entry);
}

Result<void> LinkOps::unlink(const Caller& caller, Ino parent, std::string_view name) {
  ETCFS_CHECK(check_name(name));
  ETCFS_CHECK(d_.limits.pace_deletion());
  ETCFS_TRY(StepNo done, d_.runner.run_freeing([&](Attempt& a) -> Result<StepNo> {
    if (d_.removed.contains(parent)) return Reason::kNotFound;
    FamilyState* dir = a.names(parent.family(), LockMode::kExclusive);
    if (!dir) {
      a.hint(parent.family(), {LockMode::kExclusive, LockMode::kExclusive});
      a.foresee_change(parent.family(), name);
      return Reason::kRetry;
    }
    if (!dir->dir()) return Reason::kNotFound;
    ETCFS_TRY(const DirEntry* entry, a.existing(*dir, name));
    if (entry->type == static_cast<std::uint8_t>(FileType::kDirectory)) return Reason::kIsDirectory;
    ETCFS_TRY(InodeRef inode, a.named_or_substitute(*entry, parent, LockMode::kExclusive));
    if (!permissions::may_remove(caller, dir->dir()->rec, inode->rec)) return Reason::kPermission;
    ETCFS_CHECK(d_.opens.check_placed(inode->ino));
    const WallTime when = wall_now();
    Transaction txn(d_.store);
    txn.erase_entry(*dir, name);
    d_.reaper.drop_link(inode, when, txn);
    d_.writer.put_modified(txn, *dir->dir(), when);
    d_.reply_cache.record(caller, parent);
    return txn.commit();
  }));
  return d_.runner.finish(parent, done);
}

Result<void> LinkOps::rmdir(const Caller& caller, Ino parent, std::string_view name) {
  ETCFS_CHECK(check_name(name));
  ETCFS_CHECK(d_.limits.pace_deletion());
  ETCFS_TRY(StepNo done, d_.runner.run_freeing([&](Attempt& a) -> Result<StepNo> {
    if (d_.removed.contains(parent)) return Reason::kNotFound;
    FamilyState* dir = a.names(parent.family(), LockMode::kExclusive);
    if (!dir) return Reason::kRetry;
    if (!dir->dir()) return Reason::kNotFound;
    if (is_snapshots_name(*dir->dir(), name)) return Reason::kBusy;
    ETCFS_TRY(const DirEntry* entry, a.existing(*dir, name));
    if (entry->type != static_cast<std::uint8_t>(FileType::kDirectory))
      return Reason::kNotDirectory;
    FamilyState* victim = a.names(entry->ino.family(), LockMode::kExclusive);
    if (!victim) return Reason::kRetry;
    ETCFS_TRY(const InodeRef inode, a.named_or_substitute(*entry, parent, LockMode::kExclusive));
    if (!permissions::may_remove(caller, dir->dir()->rec, inode->rec)) return Reason::kPermission;
    ETCFS_CHECK(check_not_volume_root(*inode));
    // A damaged directory loses only its name; fsck reconnects its entries.
    if (victim->dir() && !victim->names.entries().empty()) return Reason::kNotEmpty;
    if (!a.complete(*victim)) return Reason::kRetry;
    if (victim->dir()) d_.walks.note_removing(*victim);
    const WallTime when = wall_now();
    Transaction txn(d_.store);
    txn.erase_entry(*dir, name);
    if (victim->dir()) d_.deleter.delete_directory(*victim, txn);
    dir->dir()->rec.nlink--;
    d_.writer.put_modified(txn, *dir->dir(), when);
    d_.reply_cache.record(caller, parent);
    return txn.commit();
  }));
  return d_.runner.finish(parent, done);
}

}  // namespace etcfs::fs
