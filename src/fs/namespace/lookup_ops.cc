#include "fs/namespace/lookup_ops.h"

#include <sys/stat.h>

#include <string>

#include "fs/lifecycle/lease_monitor.h"

namespace etcfs::fs {
namespace {

// Another node's mkdir reaches etcd well within this time.
constexpr Nanos kCommitDelay = 250ms;

}  // namespace

Result<Entry> LookupOps::lookup(const Caller& caller, Ino parent, std::string_view name) {
  if (name.size() > 255) return Reason::kNameTooLong;
  KernelCoherence::Lookup request(d_.kernel, caller.pid, parent, name);
  for (Search search;;) {
    auto reply = d_.runner.run(Access::kRead, [&](Attempt& a) {
      return resolve(a, {parent, name}, request, search);
    });
    if (reply || reply.error() != Reason::kWouldBlock) return reply;
    if (!request.wait()) ETCFS_CHECK(fetch(search));
  }
}

Result<Entry> LookupOps::lookup_handle(Ino ino) {
  ETCFS_TRY(const bool exists, family_exists(ino));
  if (!exists) return Reason::kStale;
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<Entry> {
    ETCFS_TRY(const InodeRef inode, a.inode(ino, LockMode::kShared));
    if (inode->rec.nlink == 0) return Reason::kStale;
    const AttrReply reply = d_.kernel.reply_attributes(*inode);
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

Result<Entry> LookupOps::resolve(Attempt& a, Place asked, KernelCoherence::Lookup& request,
                                 Search& l) {
  const Ino parent = asked.parent;
  if (d_.removed.contains(parent)) return Reason::kNotFound;
  FamilyState* dir = a.names(parent.family(), LockMode::kShared);
  if (!dir) {
    // Most targets are files of the same family, whose inodes arrive with the same grant.
    a.hint(parent.family(), {LockMode::kShared, LockMode::kShared});
    return Reason::kRetry;
  }
  if (!dir->dir()) return d_.damage.affects(parent) ? Reason::kCorrupt : Reason::kNotFound;
  const auto entry = a.existing(*dir, asked.name);
  if (!entry && entry.error() == Reason::kNotFound) return d_.kernel.reply_absent(*dir, asked.name);
  if (!entry) return entry.error();
  l.target = (*entry)->ino;
  ETCFS_TRY(const auto others, request.other_names(l.target));
  for (const auto& other : others) {
    ETCFS_TRY(const bool there, still_there(a, {other.directory, other.name}, l.target));
    if (there) continue;
    ETCFS_CHECK(request.note_name_gone());
    break;
  }
  // A lookup does not wait for a subdirectory that another node holds. It replies without an
  // attribute timeout, and the kernel sends GETATTR after it has unlocked the parent. The kernel
  // does use that reply's owner, so the record is read without the lock; a sticky parent needs the
  // lock.
  if (l.target.is_directory() && !l.suspect && !(dir->dir()->rec.mode & S_ISVTX) &&
      a.usable(l.target.family()).names == LockMode::kNone) {
    if (!l.unlocked || l.unlocked->first != l.target) return Reason::kWouldBlock;
    d_.removed.note_unlocked(l.target, l.unlocked->second);
    return request.reply_unlocked(*dir, **entry, l.unlocked->second);
  }
  ETCFS_TRY(const InodeRef inode, a.named_or_substitute(**entry, parent, LockMode::kShared));
  if (!inode->is_dir() && inode->loaded) d_.hints.note_lookup(inode->ino);
  return request.reply(*dir, **entry, inode);
}

Result<void> LookupOps::fetch(Search& l) {
  if (!l.tried_lock) {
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

Result<bool> LookupOps::still_there(Attempt& a, Place name, Ino file) {
  if (d_.removed.contains(name.parent)) return false;
  FamilyState* dir = a.names(name.parent.family(), LockMode::kShared);
  if (!dir) return Reason::kRetry;
  if (!dir->dir()) return false;
  const auto entry = a.existing(*dir, name.name);
  if (!entry && entry.error() != Reason::kNotFound) return entry.error();
  return entry && (*entry)->ino == file;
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
