#include "fs/namespace/lookup_ops.h"

#include <sys/stat.h>

#include <string>

#include "fs/lifecycle/lease_monitor.h"

namespace etcfs::fs {
namespace {

// A thread that awaits a reply sleeps at once, unless it was preempted.
constexpr Nanos kFirstLookupPause = 100us, kMaxPause = 250ms;

// Another node's mkdir reaches etcd well within this time.
constexpr Nanos kCommitDelay = 250ms;

}  // namespace

Result<Entry> LookupOps::lookup(const Caller& caller, Ino parent, std::string_view name) {
  if (name.size() > 255) return Reason::kNameTooLong;
  Lookup l{.pid = caller.pid, .asked = {parent, std::string(name)}};
  d_.found_names.asks(l.pid, l.asked, l.begin);
  for (;;) {
    auto result = d_.runner.run(Access::kRead, [&](Attempt& a) { return resolve(a, l); });
    if (l.need == Lookup::Need::kNothing) return result;
    ETCFS_CHECK(satisfy(l));
  }
}

Result<Entry> LookupOps::lookup_handle(Ino ino) {
  ETCFS_TRY(const bool exists, family_exists(ino));
  if (!exists) return Reason::kStale;
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<Entry> {
    ETCFS_TRY(const InodeRef inode, a.inode(ino, LockMode::kShared));
    if (inode->rec.nlink == 0) return Reason::kStale;
    const AttrReply reply = d_.replies.reply_of(*inode);
    return Entry{ino, reply.attr, reply.attr_timeout};
  });
}

Result<Entry> LookupOps::lookup_parent(Ino directory) {
  ETCFS_TRY(const Ino parent, d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<Ino> {
    ETCFS_TRY(const InodeRef inode, a.inode(directory, LockMode::kShared));
    return inode->rec.parent;
  }));
  return lookup_handle(parent);
}

Result<Entry> LookupOps::resolve(Attempt& a, Lookup& l) {
  const Ino parent = l.asked.directory;
  if (d_.removed.contains(parent)) return Reason::kNotFound;
  FamilyState* dir = a.names(parent.family(), LockMode::kShared);
  if (!dir) {
    // Most targets are files of the same family, whose inodes arrive with the same grant.
    a.hint(parent.family(), {LockMode::kShared, LockMode::kShared});
    return Reason::kRetry;
  }
  if (!dir->dir()) return d_.damage.affects(parent) ? Reason::kCorrupt : Reason::kNotFound;
  const auto entry = a.existing(*dir, l.asked.name);
  if (!entry && entry.error() == Reason::kNotFound) return d_.replies.negative(*dir, l.asked.name);
  if (!entry) return entry.error();
  l.target = (*entry)->ino;
  for (const auto& other : d_.found_names.others(l.pid, l.asked, l.target, l.begin)) {
    if (!l.step) return l.defer(Lookup::Need::kRenameStep);
    if (*l.step == RenameStep::kNone || *l.step == RenameStep::kPath) break;
    ETCFS_TRY(const bool there, still_there(a, other, l.target));
    if (there) continue;
    // A failed revalidation only makes the kernel look the name up.
    if (*l.step == RenameStep::kRevalidation) return Reason::kStale;
    l.found_twice = d_.found_names.is_second_walk(l.pid, l.begin);
    if (l.found_twice) break;
    d_.found_names.walks_again(l.pid, rt::now());
    return Reason::kStale;
  }
  return describe(a, l, *dir, **entry);
}

// A lookup does not wait for a subdirectory that another node holds. It replies without an
// attribute timeout, and the kernel sends GETATTR after it has unlocked the parent. The kernel does
// use that reply's owner, so the record is read without the lock; a sticky parent needs the lock.
Result<Entry> LookupOps::describe(Attempt& a, Lookup& l, FamilyState& dir, const DirEntry& entry) {
  const Ino parent = l.asked.directory;
  const bool moved = entry.ino.is_directory() && d_.references.cached_elsewhere(entry.ino, parent);
  if (moved && !l.step) return l.defer(Lookup::Need::kRenameStep);
  InodeRef inode;
  if (entry.ino.is_directory() && !l.suspect && !(dir.dir()->rec.mode & S_ISVTX) &&
      d_.locks.usable(entry.ino.family()).names == LockMode::kNone) {
    if (!l.tried_lock) return l.defer(Lookup::Need::kFreeLock);
    if (!l.unlocked || l.unlocked->first != entry.ino)
      return l.defer(Lookup::Need::kUnlockedRecord);
  } else {
    ETCFS_TRY(inode, a.named_or_substitute(entry, parent, LockMode::kShared));
    // The kernel sends UNLINK and RENAME only after a successful LOOKUP.
    if (inode->gone) return Entry{entry.ino, d_.replies.attr_of(*inode)};
    if (!inode->is_dir() && inode->loaded) d_.hints.note_lookup(inode->ino);
  }
  Entry reply = d_.replies.entry_of(dir, entry, inode);
  if (!inode) {
    const meta::Inode& rec = l.unlocked->second;
    reply.attr.mode = rec.mode;
    reply.attr.uid = rec.uid;
    reply.attr.gid = rec.gid;
    d_.removed.note_unlocked(entry.ino, rec);
  }
  reply.stand_in = l.found_twice || (moved && *l.step == RenameStep::kLookup);
  if (reply.stand_in) {
    reply.entry_timeout = reply.attr_timeout = Nanos{0};
    d_.found_names.stood_in(l.pid, reply.ino, rt::now());
  }
  d_.found_names.told(l.pid, l.asked, reply.ino, reply.entry_timeout.count() > 0, rt::now());
  return reply;
}

Result<void> LookupOps::satisfy(Lookup& l) {
  const Lookup::Need need = std::exchange(l.need, Lookup::Need::kNothing);
  if (need == Lookup::Need::kRenameStep) {
    l.step = rename_step(l.pid);
    if (*l.step == RenameStep::kNone) d_.found_names.ended(l.pid);
    return {};
  }
  if (need == Lookup::Need::kFreeLock) {
    l.tried_lock = true;
    return d_.prefetcher.acquire_free({l.target.family()}, d_.prefetcher.reading_mode());
  }
  ETCFS_TRY(const auto reply, d_.reader.range({.key = d_.keys.inode(l.target)}));
  const auto rec =
      reply.kvs.empty() ? std::nullopt : d_.damage.decode_inode(l.target, reply.kvs[0].value);
  l.suspect = !rec;
  if (rec) l.unlocked.emplace(l.target, *rec);
  return {};
}

Result<bool> LookupOps::still_there(Attempt& a, const FoundNames::Name& name, Ino file) {
  if (d_.removed.contains(name.directory)) return false;
  FamilyState* dir = a.names(name.directory.family(), LockMode::kShared);
  if (!dir) return Reason::kRetry;
  if (!dir->dir()) return false;
  const auto entry = a.existing(*dir, name.name);
  if (!entry && entry.error() != Reason::kNotFound) return entry.error();
  return entry && (*entry)->ino == file;
}

LookupOps::RenameStep LookupOps::rename_step(std::int32_t pid) {
  for (Nanos pause = kFirstLookupPause; pause < kMaxPause; pause += pause / 4) {
    if (const std::optional<RenameStep> step = d_.kernel.rename_step(pid)) return *step;
    rt::sleep_for(pause);
  }
  return RenameStep::kPath;  // not known: nothing is concluded from it
}

Result<bool> LookupOps::family_exists(Ino ino) {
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
