#include "fs/bodies/entry_body.h"

#include <sys/stat.h>

#include "fs/bodies/volume_boundary.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {

Result<NamedInode> EntryBody::create(Attempt& a, const Identity& who, Place place, NewInode what) {
  const auto locked = a.directory(place.parent, LockMode::kExclusive);
  if (!locked && locked.error() == Reason::kRetry)
    a.hint_all(place.parent.family(), LockMode::kExclusive);
  ETCFS_TRY(FamilyState* const dir, locked);
  if (is_snapshots_name(*dir->dir(), place.name)) return Reason::kExists;
  const bool named = !place.name.empty();
  if (named) ETCFS_CHECK(a.require_absent(*dir, place.name));
  ETCFS_CHECK(a.may_change(*dir->dir()));
  if (named) what.entry_usage = meta::entry_usage(place.name);
  Transaction txn = d_.writer.begin();
  ETCFS_TRY(const InodeRef inode, d_.allocator.create(a, who, *dir, what, txn));
  if (named) {
    d_.writer.add_name(txn, *dir, place.name, inode->ino, what.mode, inode->rec().mtime);
  } else {
    txn.edit(*inode).nlink = 0;
    txn.put_orphan(inode->ino);
    txn.put_inode(*dir->dir());  // a replay recognises a new inode by its directory
  }
  return NamedInode{dir, dir->names.find(place.name), inode, a.commit(txn, inode->ino)};
}

Result<NamedInode> EntryBody::link(Attempt& a, Ino ino, Place place, NameBarrier& barrier) {
  constexpr std::uint32_t kMaxLinks = 65000;
  ETCFS_CHECK(a.may_use(place.parent));
  if (a.is_removed(place.parent)) return Reason::kNotFound;
  FamilyState* dir = a.names(place.parent.family(), LockMode::kExclusive);
  const auto locked = a.inode(ino, LockMode::kExclusive);
  if (!dir) return Reason::kRetry;
  ETCFS_TRY(const InodeRef file, locked);
  if (!dir->dir()) return Reason::kNotFound;
  if (is_snapshots_name(*dir->dir(), place.name)) return Reason::kExists;
  ETCFS_CHECK(a.require_absent(*dir, place.name));
  ETCFS_CHECK(a.may_change(*dir->dir()));
  if (file->rec().volume != dir->dir()->rec().volume) return Reason::kCrossVolume;
  if (d_.limits.full()) return Reason::kMetadataFull;
  if (permissions::is_immutable(dir->dir()->rec()) || permissions::is_protected(file->rec()))
    return Reason::kPermission;
  const OpenInfo* open = d_.opens.info(ino);
  if (file->rec().nlink == 0 && !(open && open->linkable)) return Reason::kNotFound;
  if (file->rec().nlink >= kMaxLinks) return Reason::kTooManyLinks;
  ETCFS_CHECK(a.require_quota(QuotaScope::of(*file), {.metadata = meta::entry_usage(place.name)},
                              file->rec().nlink == 0 ? 0 : meta::kOwnedNameUsage));
  ETCFS_CHECK(barrier.require(a, file));
  const WallTime when = wall_now();
  Transaction txn = d_.writer.begin();
  if (file->rec().nlink == 0) {
    txn.erase_orphan(ino);
    d_.opens.note_linked(ino);
  }
  d_.writer.change(txn, *file, [when](meta::Inode& rec) {
    rec.nlink++;
    rec.ctime = when;
  });
  d_.writer.add_name(txn, *dir, place.name, ino, file->rec().mode, when);
  return NamedInode{dir, dir->names.find(place.name), file, a.commit(txn, ino)};
}

Result<StepNo> EntryBody::unlink(Attempt& a, const Identity& who, Place place) {
  const auto locked = a.directory(place.parent, LockMode::kExclusive);
  if (!locked && locked.error() == Reason::kRetry) {
    a.hint_all(place.parent.family(), LockMode::kExclusive);
    a.foresee_change(place.parent.family(), place.name);
  }
  ETCFS_TRY(FamilyState* const dir, locked);
  ETCFS_CHECK(a.may_change(*dir->dir()));
  ETCFS_TRY(const DirEntry* entry, a.existing(*dir, place.name));
  if (entry->is_directory()) return Reason::kIsDirectory;
  ETCFS_TRY(const InodeRef inode,
            a.named_or_substitute(*entry, place.parent, LockMode::kExclusive));
  if (!permissions::may_remove(who, dir->dir()->rec(), inode->rec())) return Reason::kPermission;
  ETCFS_CHECK(d_.opens.check_placed(inode->ino));
  const WallTime when = wall_now();
  Transaction txn = d_.writer.begin();
  d_.reaper.drop_link(inode, when, txn);
  d_.writer.remove_name(txn, *dir, place.name, when);
  return a.commit(txn);
}

Result<StepNo> EntryBody::rmdir(Attempt& a, const Identity& who, Place place) {
  ETCFS_TRY(FamilyState* const dir, a.directory(place.parent, LockMode::kExclusive));
  ETCFS_CHECK(a.may_change(*dir->dir()));
  if (is_snapshots_name(*dir->dir(), place.name)) return Reason::kBusy;
  ETCFS_TRY(const DirEntry* entry, a.existing(*dir, place.name));
  if (!entry->is_directory()) return Reason::kNotDirectory;
  FamilyState* victim = a.names(entry->ino.family(), LockMode::kExclusive);
  if (!victim) return Reason::kRetry;
  ETCFS_TRY(const InodeRef inode,
            a.named_or_substitute(*entry, place.parent, LockMode::kExclusive));
  if (!permissions::may_remove(who, dir->dir()->rec(), inode->rec())) return Reason::kPermission;
  ETCFS_CHECK(check_not_volume_root(*inode));
  if (!a.any_entry(*victim)) return Reason::kRetry;
  // A damaged directory loses only its name; fsck reconnects its entries.
  if (victim->dir() && !victim->names.entries().empty()) return Reason::kNotEmpty;
  if (victim->dir()) d_.walks.note_removing(*victim);
  const WallTime when = wall_now();
  Transaction txn = d_.writer.begin();
  if (victim->dir()) d_.deleter.delete_directory(*victim, txn);
  d_.writer.remove_name(txn, *dir, place.name, when);
  return a.commit(txn);
}

Result<NamedInode> EntryBody::find_regular(Attempt& a, Place place) {
  ETCFS_CHECK(a.may_use(place.parent));
  FamilyState* dir = a.names(place.parent.family(), LockMode::kShared);
  if (!dir) return Reason::kRetry;
  if (!dir->dir()) return Reason::kNotFound;
  if (is_snapshots_name(*dir->dir(), place.name)) return Reason::kIsDirectory;
  ETCFS_TRY(const DirEntry* entry, a.existing(*dir, place.name));
  if (entry->ino.is_directory()) return Reason::kIsDirectory;
  if (entry->type != entry_type(S_IFREG)) return Reason::kStale;
  return NamedInode{.dir = dir, .entry = entry};
}

Result<InodeRef> EntryBody::lock_to_open(Attempt& a, const Identity& who, const NamedInode& found,
                                         int open_flags) {
  const LockMode mode = writes(open_flags) ? LockMode::kExclusive : LockMode::kShared;
  ETCFS_TRY(InodeRef file, a.named_inode(*found.entry, mode));
  if (writes(open_flags)) ETCFS_CHECK(a.may_change(*file));
  if (!permissions::flags_allow_open(file->rec(), open_flags)) return Reason::kPermission;
  if (!permissions::certainly_may_open(who, found.dir->dir()->rec(), file->rec(), open_flags))
    return Reason::kStale;
  return file;
}

}  // namespace etcfs::fs
