#include "fs/namespace/lookup_ops.h"

namespace etcfs::fs {

Result<Entry> LookupOps::lookup(const Caller& caller, Ino parent, std::string_view name) {
  if (name.size() > 255) return Reason::kNameTooLong;
  KernelCoherence::Lookup request(d_.kernel, caller.pid, parent, name);
  return d_.router.run(
      {parent}, [&](Router::Remote& remote) { return remote.lookup(request, name); },
      [&] { return lookup_here(request, parent, name); });
}

Result<Entry> LookupOps::lookup_here(KernelCoherence::Lookup& request, Ino parent,
                                     std::string_view name) {
  LookupBody::Unlocked unlocked;
  const auto resolve = [&](Attempt& a) -> Result<Entry> {
    a.allow_rerouting();
    ETCFS_TRY(const LookupBody::Found found, d_.body.find(a, {parent, name}));
    if (!found.entry) return d_.kernel.reply_absent(*found.dir, name);
    ETCFS_TRY(const auto others, request.other_names(found.entry->ino));
    for (const auto& other : others) {
      ETCFS_TRY(const bool there,
                LookupBody::leads_to(a, {other.directory, other.name}, found.entry->ino));
      if (there) continue;
      ETCFS_CHECK(request.note_name_gone());
      break;
    }
    ETCFS_TRY(const InodeRef inode, d_.body.inode_of(a, found, unlocked));
    if (inode && inode->gone() && !request.only_inspects() && a.discard_answer())
      return Reason::kRetry;
    return inode ? request.reply(*found.dir, *found.entry, inode)
                 : request.reply_unlocked(*found.dir, *found.entry, unlocked.record->second);
  };
  for (;;) {
    const Result<Entry> reply = d_.runner.run(Access::kRead, resolve);
    if (reply || reply.error() != Reason::kWouldBlock) return reply;
    if (!request.wait()) ETCFS_CHECK(d_.body.fetch(unlocked));
  }
}

Result<Entry> LookupOps::lookup_handle(Ino ino) {
  ETCFS_TRY(const bool exists, d_.body.family_exists(ino));
  if (!exists) return Reason::kStale;
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<Entry> {
    ETCFS_TRY(const InodeRef inode, a.inode(ino, LockMode::kShared));
    if (inode->rec().nlink == 0) return Reason::kStale;
    const AttrReply reply = d_.kernel.reply_attributes(*inode);
    return Entry{ino, reply.attr, reply.attr_timeout};
  });
}

Result<Entry> LookupOps::lookup_parent(Ino directory) {
  ETCFS_TRY(const Ino parent, d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<Ino> {
    ETCFS_TRY(const InodeRef inode, a.inode(directory, LockMode::kShared));
    return inode->rec().parent;
  }));
  return lookup_handle(parent);
}

}  // namespace etcfs::fs
