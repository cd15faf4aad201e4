// Births: mknod, mkdir, symlink, create. One step: the inode, its entry, the directory (times,
// counts, bounds) and for a directory the lock record of its family, which is ours from birth.

#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>

#include "fs/impl.h"

namespace etcfs::fs {

struct Born {
  Entry entry;
  InodeRef inode;
  StepNo step;
};

// With an empty name the file starts as an orphan.
static Result<Born> give_birth(Core& c, Attempt& a, const Caller& caller, Ino parent,
                               std::string_view name, const NewInode& what) {
  if (c.removed.contains(parent)) return Reason::kNotFound;
  FamilyState* dir = a.names(parent.family(), LockMode::kExclusive);
  if (!dir) {
    a.hint(parent.family(), {LockMode::kExclusive, LockMode::kExclusive});
    return Reason::kRetry;
  }
  if (!dir->dir) return Reason::kNotFound;
  if (!name.empty()) ETCFS_CHECK(a.require_absent(*dir, name));
  Transaction txn(c.store);
  ETCFS_TRY(const InodeRef inode, c.allocator.create(a, caller, *dir, what, txn));
  const Ino ino = inode->ino;
  InodeState& pdir = *dir->dir;
  if (name.empty()) {
    inode->rec.nlink = 0;
    txn.put_orphan(ino);
  } else {
    const auto type = static_cast<std::uint8_t>((what.mode & S_IFMT) >> 12);
    const DirEntry entry{ino, pdir.rec.next_cookie++, type, Time{}};
    txn.put_entry(*dir, name, entry);
  }
  c.writer.put(txn, *inode);
  if (name.empty())
    txn.put_inode(pdir);
  else
    c.writer.put_modified(txn, pdir, inode->rec.mtime);
  Born born;
  born.step = txn.commit();
  c.reply_cache.record(caller, ino);
  born.inode = inode;
  born.entry = name.empty() ? Entry{ino, c.replies.attr_of(*inode)}
                            : c.replies.entry_of(*dir, *dir->find(name), inode);
  return born;
}

Result<Entry> Filesystem::mknod(const Caller& caller, Ino parent, std::string_view name,
                                std::uint32_t mode, std::uint64_t rdev) {
  Impl& c = *impl_;
  ETCFS_CHECK(check_name(name));
  if ((mode & S_IFMT) == 0) mode |= S_IFREG;
  if (!S_ISREG(mode) && !S_ISFIFO(mode) && !S_ISSOCK(mode) && !S_ISCHR(mode) && !S_ISBLK(mode))
    return Reason::kInvalid;
  if (!S_ISCHR(mode) && !S_ISBLK(mode)) rdev = 0;
  c.limits.settle();
  ETCFS_TRY(Born born, c.runner.run(Access::kChange, [&](Attempt& a) {
    return give_birth(c, a, caller, parent, name, {.mode = mode, .rdev = rdev, .symlink = {}});
  }));
  return c.runner.finish(born.step, born.entry);
}

Result<Entry> Filesystem::mkdir(const Caller& caller, Ino parent, std::string_view name,
                                std::uint32_t mode) {
  Impl& c = *impl_;
  ETCFS_CHECK(check_name(name));
  mode = (mode & 07777) | S_IFDIR;
  c.limits.settle();
  ETCFS_TRY(Born born, c.runner.run(Access::kChange, [&](Attempt& a) {
    return give_birth(c, a, caller, parent, name, {.mode = mode, .rdev = 0, .symlink = {}});
  }));
  return c.runner.finish(born.step, born.entry);
}

Result<Entry> Filesystem::symlink(const Caller& caller, Ino parent, std::string_view name,
                                  std::string_view target) {
  Impl& c = *impl_;
  ETCFS_CHECK(check_name(name));
  if (target.empty()) return Reason::kNotFound;
  if (target.size() > 4095) return Reason::kNameTooLong;
  c.limits.settle();
  ETCFS_TRY(Born born, c.runner.run(Access::kChange, [&](Attempt& a) {
    return give_birth(c, a, caller, parent, name,
                      {.mode = S_IFLNK | 0777, .rdev = 0, .symlink = target});
  }));
  return c.runner.finish(born.step, born.entry);
}

// By name, in one moment: the entry, the handle and the attributes belong together. A file that is
// to be cut is opened first, which blocks, and must still have the name afterwards.
static Result<Filesystem::Created> open_existing(Filesystem& fs, Core& c, const Caller& caller,
                                                 Ino parent, std::string_view name,
                                                 int open_flags) {
  const LockMode mode = writes(open_flags) ? LockMode::kExclusive : LockMode::kShared;
  std::optional<std::pair<Ino, OpenReply>> opened;
  struct Close {
    Core& c;
    std::optional<std::pair<Ino, OpenReply>>& opened;
    ~Close() {
      if (opened) (void)c.opener.close(opened->second.handle);
    }
  } close{c, opened};
  for (;;) {
    std::optional<Ino> to_cut;
    auto made = c.runner.run(Access::kChange, [&](Attempt& a) -> Result<Filesystem::Created> {
      FamilyState* dir = a.names(parent.family(), LockMode::kShared);
      if (!dir) return Reason::kRetry;
      if (!dir->dir) return Reason::kNotFound;
      auto entry = a.existing(*dir, name);
      if (!entry) return entry.error();
      if ((*entry)->ino.is_directory()) return Reason::kIsDirectory;
      // Not for us to open: the kernel walks the path again, and does what is right.
      if ((*entry)->type != static_cast<std::uint8_t>(FileType::kRegular)) return Reason::kStale;
      if (opened && opened->first != (*entry)->ino) {
        (void)c.opener.close(opened->second.handle);
        opened.reset();
      }
      ETCFS_TRY(InodeRef inode, a.named_inode(**entry, mode));
      if (!permissions::flags_allow_open(inode->rec, open_flags)) return Reason::kPermission;
      if (!permissions::certainly_may_open(caller, dir->dir->rec, inode->rec, open_flags))
        return Reason::kStale;
      if ((open_flags & O_TRUNC) && !opened) {
        to_cut = (*entry)->ino;
        return Filesystem::Created{};
      }
      if (!opened) opened = {inode->ino, c.opener.open(inode->ino, open_flags, false)};
      c.reply_cache.record(caller, inode->ino, opened->second.handle);
      Filesystem::Created out{c.replies.entry_of(*dir, **entry, inode), opened->second};
      out.entry.entry_timeout = Nanos{0};
      opened.reset();
      return out;
    });
    if (!to_cut) return made;
    const Result<OpenReply> reply = fs.open(caller, *to_cut, open_flags);
    if (!reply && reply.error() != Reason::kStale) return reply.error();
    if (reply) opened = {*to_cut, *reply};
  }
}

static Result<Filesystem::Created> create_and_open(Core& c, const Caller& caller, Ino parent,
                                                   std::string_view name, std::uint32_t mode,
                                                   int open_flags) {
  OpenReply open;
  c.limits.settle();
  ETCFS_TRY(const Born made, c.runner.run(Access::kChange, [&](Attempt& a) -> Result<Born> {
    auto born = give_birth(c, a, caller, parent, name, {.mode = (mode & 07777) | S_IFREG});
    if (!born) return born;
    open = c.opener.open(born->inode->ino, open_flags, false);
    c.reply_cache.record(caller, born->inode->ino, open.handle);
    c.replies.cache_created(born->entry, *born->inode, open.handle);
    return born;
  }));
  const auto entry = c.runner.finish(made.step, made.entry);
  if (entry) return Filesystem::Created{*entry, open};
  (void)c.opener.close(open.handle);
  return entry.error();
}

Result<Filesystem::Created> Filesystem::tmpfile(const Caller& caller, Ino parent,
                                                std::uint32_t mode, int open_flags) {
  return create_and_open(*impl_, caller, parent, {}, mode, open_flags | O_TMPFILE);
}

Result<Filesystem::Created> Filesystem::create(const Caller& caller, Ino parent,
                                               std::string_view name, std::uint32_t mode,
                                               int open_flags) {
  ETCFS_CHECK(check_name(name));
  for (;;) {
    auto made = create_and_open(*impl_, caller, parent, name, mode, open_flags);
    if (made || made.error() != Reason::kExists || (open_flags & O_EXCL)) return made;
    // Another node was faster: what the kernel thought absent exists. Open that.
    made = open_existing(*this, *impl_, caller, parent, name, open_flags);
    if (made || made.error() != Reason::kNotFound) return made;
  }
}

}  // namespace etcfs::fs
