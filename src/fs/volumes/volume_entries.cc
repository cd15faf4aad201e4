#include "fs/volumes/volume_entries.h"

#include "base/text.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {

Result<FamilyState*> VolumeEntries::free_parent(Attempt& a, const meta::Volume& volume) {
  FamilyState* dir = a.names(volume.parent.family(), LockMode::kExclusive);
  if (!dir) return Reason::kRetry;
  if (!dir->dir()) return Err(Reason::kNotFound, "the parent directory does not exist");
  if (dir->dir()->rec().volume != VolumeId{})
    return invalid("a volume cannot be inside another volume");
  if (permissions::is_immutable(dir->dir()->rec()))
    return Err(Reason::kPermission, "the parent directory is immutable");
  const Result<void> absent = a.require_absent(*dir, volume.name);
  if (!absent && absent.error() == Reason::kExists)
    return Err(Reason::kExists, in_quotes(volume.name) + " exists");
  ETCFS_CHECK(absent);
  return dir;
}

Result<FamilyState*> VolumeEntries::named_parent(Attempt& a, VolumeId id,
                                                 const meta::Volume& volume) {
  FamilyState* dir = a.names(volume.parent.family(), LockMode::kExclusive);
  if (!dir) return Reason::kRetry;
  if (!dir->dir()) return Reason::kNotFound;
  ETCFS_TRY(const DirEntry* const entry, a.existing(*dir, volume.name));
  if (entry->ino != Ino(id, 0)) return Reason::kNotFound;
  if (permissions::is_protected(dir->dir()->rec()))
    return Err(Reason::kPermission, "the parent directory is immutable or append-only");
  return dir;
}

Result<void> VolumeEntries::check_free(const meta::Volume& volume) const {
  ETCFS_CHECK(d_.runner.run(Access::kRead, [&](Attempt& a) { return free_parent(a, volume); }));
  return {};
}

Result<void> VolumeEntries::add(VolumeId id, const meta::Volume& volume,
                                const Extend& extend) const {
  const auto body = [&](Attempt& a) -> Result<Time> {
    ETCFS_TRY(FamilyState* const dir, free_parent(a, volume));
    Transaction txn(d_.store);
    ETCFS_CHECK(extend(a, txn));
    d_.writer.add_name(txn, *dir, volume.name, Ino(id, 0), S_IFDIR, wall_now());
    txn.commit();
    return d_.kernel.entry_changed(*dir, volume.name);
  };
  ETCFS_TRY(const Time cached_until, d_.runner.run(Access::kChange, body));
  return finish(volume, cached_until);
}

Result<void> VolumeEntries::remove(VolumeId id, const meta::Volume& volume,
                                   const Extend& extend) const {
  const auto body = [&](Attempt& a) -> Result<Time> {
    ETCFS_TRY(FamilyState* const dir, named_parent(a, id, volume));
    Transaction txn(d_.store);
    ETCFS_CHECK(extend(a, txn));
    d_.writer.remove_name(txn, *dir, volume.name, wall_now());
    txn.commit();
    return d_.kernel.entry_changed(*dir, volume.name);
  };
  ETCFS_TRY(const Time cached_until, d_.runner.run(Access::kDelete, body));
  return finish(volume, cached_until);
}

// The name keeps its place in listings, so that none of them misses it.
Result<void> VolumeEntries::replace(VolumeId old, VolumeId id, const meta::Volume& volume,
                                    const Extend& extend) const {
  const auto body = [&](Attempt& a) -> Result<Time> {
    ETCFS_TRY(FamilyState* const dir, named_parent(a, old, volume));
    Transaction txn(d_.store);
    ETCFS_CHECK(extend(a, txn));
    DirEntry entry = *dir->names.find(volume.name);  // with what the kernel caches of it
    entry.ino = Ino(id, 0);
    txn.put_entry(*dir, volume.name, entry);
    d_.writer.note_modified(txn, *dir, wall_now());
    txn.commit();
    return d_.kernel.entry_changed(*dir, volume.name);
  };
  ETCFS_TRY(const Time cached_until, d_.runner.run(Access::kChange, body));
  return finish(volume, cached_until);
}

// Both parents are outside any volume, so no loop can arise.
Result<void> VolumeEntries::move(VolumeId id, const meta::Volume& from, const meta::Volume& to,
                                 const Extend& extend) const {
  const Ino root(id, 0);
  const auto body = [&](Attempt& a) -> Result<Time> {
    const auto old_parent = named_parent(a, id, from), new_parent = free_parent(a, to);
    const auto locked = a.inode(root, LockMode::kExclusive);
    ETCFS_TRY(FamilyState* const source, old_parent);
    ETCFS_TRY(FamilyState* const target, new_parent);
    ETCFS_TRY(const InodeRef inode, locked);
    Transaction txn(d_.store);
    ETCFS_CHECK(extend(a, txn));
    const WallTime when = wall_now();
    d_.writer.remove_name(txn, *source, from.name, when);
    d_.writer.add_name(txn, *target, to.name, root, S_IFDIR, when);
    txn.edit(*inode).parent = to.parent;
    txn.commit();
    return std::max(d_.kernel.entry_changed(*source, from.name),
                    d_.kernel.entry_changed(*target, to.name));
  };
  ETCFS_TRY(const Time cached_until, d_.runner.run(Access::kChange, body));
  d_.kernel.expire_name(root, "..", {});  // which only its listing has
  d_.kernel.expire_name(to.parent, to.name, cached_until);
  return finish(from, cached_until);
}

Result<void> VolumeEntries::finish(const meta::Volume& volume, Time cached_until) const {
  d_.kernel.expire_name(volume.parent, volume.name, cached_until);
  return d_.stream.sync();
}

}  // namespace etcfs::fs
