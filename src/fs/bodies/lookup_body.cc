#include "fs/bodies/lookup_body.h"

#include <sys/stat.h>

#include "fs/lifecycle/lease_monitor.h"

namespace etcfs::fs {

Result<LookupBody::Found> LookupBody::find(Attempt& a, Place place) const {
  ETCFS_CHECK(a.may_use(place.parent));
  if (a.is_removed(place.parent)) return Reason::kNotFound;
  FamilyState* dir = a.names(place.parent.family(), LockMode::kShared);
  if (!dir) {
    // Most targets are files of the same family, whose inodes arrive with the same grant.
    a.hint_all(place.parent.family(), LockMode::kShared);
    return Reason::kRetry;
  }
  if (!dir->dir()) return d_.damage.affects(place.parent) ? Reason::kCorrupt : Reason::kNotFound;
  const auto entry = a.existing(*dir, place.name);
  if (!entry && entry.error() != Reason::kNotFound) return entry.error();
  return Found{dir, entry.value_or(nullptr)};
}

Result<bool> LookupBody::leads_to(Attempt& a, Place place, Ino ino) {
  const auto dir = a.directory(place.parent, LockMode::kShared);
  const Result<const DirEntry*> entry = dir ? a.existing(**dir, place.name) : dir.error();
  if (!entry && entry.error() != Reason::kNotFound) return entry.error();
  return entry && (*entry)->ino == ino;
}

// A lookup does not wait for a subdirectory that another node holds. It replies without an
// attribute timeout, and the kernel sends GETATTR after it has unlocked the parent. The kernel does
// use that reply's owner, so the record is read without the lock; a sticky parent needs the lock.
Result<InodeRef> LookupBody::inode_of(Attempt& a, const Found& found, Unlocked& unlocked) {
  const InodeState& parent = *found.dir->dir();
  const Ino ino = unlocked.wanted = found.entry->ino;
  if (ino.is_directory() && !unlocked.suspect && !(parent.rec().mode & S_ISVTX) &&
      a.usable(ino.family()).names == LockMode::kNone) {
    if (!unlocked.record || unlocked.record->first != ino) return Reason::kWouldBlock;
    d_.removed.note_unlocked(ino, unlocked.record->second);
    return InodeRef{};
  }
  if (InodeRef answer = a.reported(ino)) return answer;
  ETCFS_TRY(InodeRef inode, a.named_or_substitute(*found.entry, parent.ino, LockMode::kShared));
  if (!inode->is_dir() && inode->loaded()) d_.sharing.note_foreign_lookup(ino);
  return inode;
}

Result<void> LookupBody::fetch(Unlocked& unlocked) {
  const Ino ino = unlocked.wanted;
  if (!std::exchange(unlocked.tried_lock, true))
    return d_.prefetcher.acquire_free({ino.family()}, d_.prefetcher.reading_mode());
  ETCFS_TRY(const auto reply, d_.reader.range({.key = d_.keys.inode(ino)}));
  const auto rec =
      reply.kvs.empty() ? std::nullopt : d_.damage.decode_inode(ino, reply.kvs[0].value);
  unlocked.suspect = !rec;
  if (rec) unlocked.record.emplace(ino, *rec);
  return {};
}

Result<bool> LookupBody::family_exists(Ino ino) const {
  constexpr Nanos kCommitDelay = 250ms;  // another node's mkdir reaches etcd well within this time
  if (ino.family() == kRenameFamily) return false;
  if (d_.cache.find_family(ino.family())) return true;
  const Ino directory(ino.family(), 0);
  for (bool last = is_alone(d_.membership) || d_.removed.contains(directory);; last = true) {
    for (const Ino member : {ino, directory}) {
      ETCFS_TRY(const auto reply,
                d_.reader.range({.key = d_.keys.inode(member), .keys_only = true}));
      if (reply.kvs.empty()) continue;
      ETCFS_TRY(const bool loading, d_.reader.is_loading(d_.keys, ino.family()));
      return !loading;
    }
    if (last) return false;
    rt::sleep_for(kCommitDelay);
  }
}

}  // namespace etcfs::fs
