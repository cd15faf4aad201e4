#include "fs/volumes/volume_entries.h"

#include "base/text.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {

Result<FamilyState*> VolumeEntries::free_parent(Attempt& a, const meta::Volume& volume) {
  FamilyState* dir = a.names(volume.parent.family(), LockMode::kExclusive);
  if (!dir) return Reason::kRetry;
  if (!dir->dir()) return Err(Reason::kNotFound, "the parent directory does not exist");
  if (dir->dir()->rec().volume != VolumeId{})
    return invalid("a volume cannot be created inside another volume");
  if (permissions::is_immutable(dir->dir()->rec()))
    return Err(Reason::kPermission, "the parent directory is immutable");
  const Result<void> absent = a.require_absent(*dir, volume.name);
  if (!absent && absent.error() == Reason::kExists)
    return Err(Reason::kExists, in_quotes(volume.name) + " exists");
  ETCFS_CHECK(absent);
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
    FamilyState* dir = a.names(volume.parent.family(), LockMode::kExclusive);
    if (!dir) return Reason::kRetry;
    if (!dir->dir()) return Reason::kNotFound;
    ETCFS_TRY(const DirEntry* const entry, a.existing(*dir, volume.name));
    if (entry->ino != Ino(id, 0)) return Reason::kNotFound;
    if (permissions::is_protected(dir->dir()->rec()))
      return Err(Reason::kPermission, "the parent directory is immutable or append-only");
    Transaction txn(d_.store);
    ETCFS_CHECK(extend(a, txn));
    d_.writer.remove_name(txn, *dir, volume.name, wall_now());
    txn.commit();
    return d_.kernel.entry_changed(*dir, volume.name);
  };
  ETCFS_TRY(const Time cached_until, d_.runner.run(Access::kChange, body));
  return finish(volume, cached_until);
}

Result<void> VolumeEntries::finish(const meta::Volume& volume, Time cached_until) const {
  d_.kernel.expire_name(volume.parent, volume.name, cached_until);
  return d_.stream.sync();
}

}  // namespace etcfs::fs
