#include "fs/namespace/create_ops.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <optional>
#include <utility>

#include "fs/namespace/volume_boundary.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {

Result<Entry> CreateOps::mknod(const Caller& caller, Ino parent, std::string_view name,
                               std::uint32_t mode, std::uint64_t rdev) {
  ETCFS_CHECK(check_name(name));
  if ((mode & S_IFMT) == 0) mode |= S_IFREG;
  if (!S_ISREG(mode) && !S_ISFIFO(mode) && !S_ISSOCK(mode) && !S_ISCHR(mode) && !S_ISBLK(mode))
    return Reason::kInvalid;
  if (!S_ISCHR(mode) && !S_ISBLK(mode)) rdev = 0;
  return create_entry(caller, parent, name, {.mode = mode, .rdev = rdev});
}

Result<Entry> CreateOps::mkdir(const Caller& caller, Ino parent, std::string_view name,
                               std::uint32_t mode) {
  ETCFS_CHECK(check_name(name));
  return create_entry(caller, parent, name, {.mode = (mode & 07777) | S_IFDIR});
}

Result<Entry> CreateOps::symlink(const Caller& caller, Ino parent, std::string_view name,
                                 std::string_view target) {
  ETCFS_CHECK(check_name(name));
  if (target.empty()) return Reason::kNotFound;
  if (target.size() > 4095) return Reason::kNameTooLong;
  return create_entry(caller, parent, name, {.mode = S_IFLNK | 0777, .symlink = target});
}

Result<Created> CreateOps::create(const Caller& caller, Ino parent, std::string_view name,
                                  std::uint32_t mode, int open_flags) {
  ETCFS_CHECK(check_name(name));
  for (;;) {
    auto made = create_and_open(caller, parent, name, mode, open_flags);
    if (made || made.error() != Reason::kExists || (open_flags & O_EXCL)) return made;
    // Another node has created the name since the kernel's lookup.
    made = open_existing(caller, parent, name, open_flags);
    if (made || made.error() != Reason::kNotFound) return made;
  }
}

Result<Created> CreateOps::tmpfile(const Caller& caller, Ino parent, std::uint32_t mode,
                                   int open_flags) {
  return create_and_open(caller, parent, {}, mode, open_flags | O_TMPFILE);
}

Result<CreateOps::NewEntry> CreateOps::try_create(Attempt& a, const Caller& caller, Ino parent,
                                                  std::string_view name, const NewInode& what) {
  if (d_.removed.contains(parent)) return Reason::kNotFound;
  FamilyState* dir = a.names(parent.family(), LockMode::kExclusive);
  if (!dir) {
    a.hint(parent.family(), {LockMode::kExclusive, LockMode::kExclusive});
    return Reason::kRetry;
  }
  if (!dir->dir()) return Reason::kNotFound;
  if (is_snapshots_name(*dir->dir(), name)) return Reason::kExists;
  if (!name.empty()) ETCFS_CHECK(a.require_absent(*dir, name));
  Transaction txn(d_.store);
  NewInode named = what;
  if (!name.empty()) named.entry_usage = meta::entry_usage(name);
  ETCFS_TRY(const InodeRef inode, d_.allocator.create(a, caller, *dir, named, txn));
  const Ino ino = inode->ino;
  InodeState& directory = *dir->dir();
  if (name.empty()) {
    inode->rec.nlink = 0;
    txn.put_orphan(ino);
  } else {
    const auto type = static_cast<std::uint8_t>((what.mode & S_IFMT) >> 12);
    const DirEntry entry{ino, directory.rec.next_cookie++, type};
    txn.put_entry(*dir, name, entry);
  }
  d_.writer.put(txn, *inode);
  if (name.empty())
    txn.put_inode(directory);
  else
    d_.writer.put_modified(txn, directory, inode->rec.mtime);
  NewEntry created;
  created.step = txn.commit();
  d_.reply_cache.record(caller, ino);
  created.inode = inode;
  created.dir = dir;
  return created;
}

Result<Entry> CreateOps::create_entry(const Caller& caller, Ino parent, std::string_view name,
                                      const NewInode& what) {
  d_.limits.settle();
  Entry entry;
  ETCFS_TRY(const StepNo step, d_.runner.run(Access::kChange, [&](Attempt& a) -> Result<StepNo> {
    ETCFS_TRY(const NewEntry made, try_create(a, caller, parent, name, what));
    entry = d_.kernel.reply_entry(*made.dir, *made.dir->names.find(name), made.inode);
    return made.step;
  }));
  return d_.runner.finish(parent, step, entry);
}

Result<Created> CreateOps::create_and_open(const Caller& caller, Ino parent, std::string_view name,
                                           std::uint32_t mode, int open_flags) {
  OpenReply open;
  Entry reply;
  d_.limits.settle();
  ETCFS_TRY(
      const NewEntry made, d_.runner.run(Access::kChange, [&](Attempt& a) -> Result<NewEntry> {
        auto created = try_create(a, caller, parent, name, {.mode = (mode & 07777) | S_IFREG});
        if (!created) return created;
        open = d_.opener.open(created->inode->ino, open_flags, false);
        d_.reply_cache.record(caller, created->inode->ino, open.handle);
        reply = d_.kernel.reply_created(*created->dir, created->dir->names.find(name),
                                        created->inode, open.handle);
        return created;
      }));
  const auto entry = d_.runner.finish(parent, made.step, reply);
  if (entry) return Created{*entry, open};
  if (entry.error() != Reason::kFenced) (void)d_.opener.close(open.handle);
  return entry.error();
}

// The entry, the handle and the attributes must belong to one moment. Truncation blocks, so it
// comes first, and the name is then resolved again.
Result<Created> CreateOps::open_existing(const Caller& caller, Ino parent, std::string_view name,
                                         int open_flags) {
  const LockMode mode = writes(open_flags) ? LockMode::kExclusive : LockMode::kShared;
  std::optional<std::pair<Ino, OpenReply>> opened;
  struct Close {
    FileOpener& opener;
    std::optional<std::pair<Ino, OpenReply>>& opened;
    ~Close() {
      if (opened) (void)opener.close(opened->second.handle);
    }
  } close{d_.opener, opened};
  for (;;) {
    std::optional<Ino> to_truncate;
    auto made = d_.runner.run(Access::kChange, [&](Attempt& a) -> Result<Created> {
      FamilyState* dir = a.names(parent.family(), LockMode::kShared);
      if (!dir) return Reason::kRetry;
      if (!dir->dir()) return Reason::kNotFound;
      if (is_snapshots_name(*dir->dir(), name)) return Reason::kIsDirectory;
      auto entry = a.existing(*dir, name);
      if (!entry) return entry.error();
      if ((*entry)->ino.is_directory()) return Reason::kIsDirectory;
      // ESTALE makes the kernel resolve the path again and open the other file type itself.
      if ((*entry)->type != static_cast<std::uint8_t>(FileType::kRegular)) return Reason::kStale;
      if (opened && opened->first != (*entry)->ino) {
        (void)d_.opener.close(opened->second.handle);
        opened.reset();
      }
      ETCFS_TRY(InodeRef inode, a.named_inode(**entry, mode));
      if (!permissions::flags_allow_open(inode->rec, open_flags)) return Reason::kPermission;
      if (!permissions::certainly_may_open(caller, dir->dir()->rec, inode->rec, open_flags))
        return Reason::kStale;
      if ((open_flags & O_TRUNC) && !opened) {
        to_truncate = (*entry)->ino;
        return Created{};
      }
      if (!opened) opened = {inode->ino, d_.opener.open(inode->ino, open_flags, false)};
      d_.reply_cache.record(caller, inode->ino, opened->second.handle);
      Created out{d_.kernel.reply_entry(*dir, **entry, inode), opened->second};
      out.entry.entry_timeout = Nanos{0};
      opened.reset();
      return out;
    });
    if (!to_truncate) return made;
    const Result<OpenReply> reply = d_.handle_ops.open(caller, *to_truncate, open_flags);
    if (!reply && reply.error() != Reason::kStale) return reply.error();
    if (reply) opened = {*to_truncate, *reply};
  }
}

}  // namespace etcfs::fs
