#include "fs/namespace/create_ops.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <optional>
#include <utility>

namespace etcfs::fs {

Result<Entry> CreateOps::mknod(const Caller& caller, Ino parent, std::string_view name,
                               std::uint32_t mode, std::uint64_t rdev) {
  ETCFS_CHECK(check_name(name));
  if ((mode & S_IFMT) == 0) mode |= S_IFREG;
  if (S_ISDIR(mode) || S_ISLNK(mode)) return Reason::kInvalid;
  if (!S_ISCHR(mode) && !S_ISBLK(mode)) rdev = 0;
  return add_name(caller, {.place = {parent, name}, .inode = {.mode = mode, .rdev = rdev}});
}

Result<Entry> CreateOps::mkdir(const Caller& caller, Ino parent, std::string_view name,
                               std::uint32_t mode) {
  ETCFS_CHECK(check_name(name));
  return add_name(caller, {.place = {parent, name}, .inode = {.mode = (mode & 07777) | S_IFDIR}});
}

Result<Entry> CreateOps::symlink(const Caller& caller, Ino parent, std::string_view name,
                                 std::string_view target) {
  ETCFS_CHECK(check_name(name));
  return add_name(caller,
                  {.place = {parent, name}, .inode = {.mode = S_IFLNK | 0777, .symlink = target}});
}

Result<Created> CreateOps::create(const Caller& caller, Ino parent, std::string_view name,
                                  std::uint32_t mode, int open_flags) {
  ETCFS_CHECK(check_name(name));
  const NameChange change{.place = {parent, name}, .inode = {.mode = (mode & 07777) | S_IFREG}};
  return d_.router.run(
      Router::of_change(change),
      [&](Router::Remote& remote) { return remote.create(caller, change, open_flags); },
      [&] { return create_here(caller, change, open_flags); });
}

Result<Created> CreateOps::create_here(const Caller& caller, const NameChange& change,
                                       int open_flags) {
  for (;;) {
    auto made = create_and_open(caller, change, open_flags);
    if (made || made.error() != Reason::kExists || (open_flags & O_EXCL)) return made;
    // Another node has created the name since the kernel's lookup.
    made = open_existing(caller, change.place.parent, change.place.name, open_flags);
    if (made || made.error() != Reason::kNotFound) return made;
  }
}

Result<Entry> CreateOps::link(const Caller& caller, Ino ino, Ino new_parent,
                              std::string_view new_name) {
  ETCFS_CHECK(check_name(new_name));
  if (ino.is_directory()) return Reason::kPermission;
  return add_name(caller,
                  {.what = NameChange::What::kLink, .place = {new_parent, new_name}, .file = ino});
}

Result<Created> CreateOps::tmpfile(const Caller& caller, Ino parent, std::uint32_t mode,
                                   int open_flags) {
  const NameChange change{.place = {parent, {}}, .inode = {.mode = (mode & 07777) | S_IFREG}};
  return d_.router.run_here(Router::of_change(change), [&] {
    return create_and_open(caller, change, open_flags | O_TMPFILE);
  });
}

Result<Entry> CreateOps::add_name(const Caller& caller, const NameChange& change) {
  if (change.what == NameChange::What::kMake) ETCFS_CHECK(change.inode.check());
  return d_.router.run(
      Router::of_change(change),
      [&](Router::Remote& remote) { return remote.add_name(caller, change); },
      [&] { return add_name_here(caller, change); });
}

Result<Entry> CreateOps::add_name_here(const Caller& caller, const NameChange& change) {
  NameBarrier barrier(d_.barriers);
  Entry entry;
  ETCFS_TRY(const StepNo step, d_.runner.run(change.access(), [&](Attempt& a) -> Result<StepNo> {
    a.allow_rerouting();
    ETCFS_TRY(const ChangedNames changed, d_.body.apply(a, caller, change, barrier));
    const NamedInode& named = changed.named;
    d_.reply_cache.record(caller, named.inode->ino);
    entry = d_.kernel.reply_entry(*named.dir, *named.entry, named.inode);
    return changed.step;
  }));
  return d_.runner.finish(change.place.parent, step, entry);
}

Result<Created> CreateOps::create_and_open(const Caller& caller, const NameChange& change,
                                           int open_flags) {
  NameBarrier barrier(d_.barriers);
  OpenReply open;
  Entry reply;
  ETCFS_TRY(const StepNo step, d_.runner.run(change.access(), [&](Attempt& a) -> Result<StepNo> {
    if (!change.place.name.empty()) a.allow_rerouting();
    ETCFS_TRY(const ChangedNames changed, d_.body.apply(a, caller, change, barrier));
    const NamedInode& made = changed.named;
    open = d_.opener.open(made.inode->ino, open_flags, false);
    d_.reply_cache.record(caller, made.inode->ino, open.handle);
    reply = d_.kernel.reply_created(*made.dir, made.entry, made.inode, open.handle);
    return changed.step;
  }));
  const auto entry = d_.runner.finish(change.place.parent, step, reply);
  if (entry) return Created{*entry, open};
  if (entry.error() != Reason::kFenced) (void)d_.opener.close(open.handle);
  return entry.error();
}

// The entry, the handle and the attributes must belong to one moment. Truncation blocks, so it
// comes first, and the name is then resolved again.
Result<Created> CreateOps::open_existing(const Caller& caller, Ino parent, std::string_view name,
                                         int open_flags) {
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
    auto made = d_.runner.run(Access::kCreate, [&](Attempt& a) -> Result<Created> {
      ETCFS_TRY(const NamedInode found, EntryBody::find_regular(a, {parent, name}));
      if (opened && opened->first != found.entry->ino) {
        (void)d_.opener.close(opened->second.handle);
        opened.reset();
      }
      ETCFS_TRY(const InodeRef inode, EntryBody::lock_to_open(a, caller, found, open_flags));
      if ((open_flags & O_TRUNC) && !opened) {
        to_truncate = found.entry->ino;
        return Created{};
      }
      if (!opened) opened = {inode->ino, d_.opener.open(inode->ino, open_flags, false)};
      d_.reply_cache.record(caller, inode->ino, opened->second.handle);
      Created out{d_.kernel.reply_entry(*found.dir, *found.entry, inode), opened->second};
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
