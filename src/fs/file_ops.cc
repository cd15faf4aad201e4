// Operations on open files: what design section 7 asks of READ and WRITE stands here.
#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>

#include "fs/durability/loss_ledger.h"
#include "fs/impl.h"

namespace etcfs::fs {

bool Filesystem::opened_direct(Handle handle) const { return impl_->opens.is_direct(handle); }

Result<OpenReply> Filesystem::open(const Caller& caller, Ino ino, int open_flags) {
  Impl& c = *impl_;
  c.refused.wait(ino);
  bool cut = !(open_flags & O_TRUNC);
  if (writes(open_flags) || !cut) ETCFS_CHECK(c.opener.refuse_running_program(ino));
  for (;;) {
    InodeRef target;
    ETCFS_TRY(
        OpenReply reply,
        c.runner.run(cut ? Access::kRead : Access::kChange, [&](Attempt& a) -> Result<OpenReply> {
          auto inode =
              a.inode(ino, writes(open_flags) || !cut ? LockMode::kExclusive : LockMode::kShared);
          if (!inode) return inode.error();
          if ((*inode)->is_dir()) return Reason::kIsDirectory;
          if (!permissions::flags_allow_open((*inode)->rec, open_flags)) return Reason::kPermission;
          if (!cut && (*inode)->is_regular()) {
            target = *inode;
            return OpenReply{};
          }
          const OpenReply opened = c.opener.open(ino, open_flags, false);
          c.reply_cache.record(caller, ino, opened.handle);
          return opened;
        }));
    if (!target) return reply;
    Pin pin(c.cache, target);
    if (const auto r = c.io.truncate(target, 0); !r) return c.lease.failure(r.error());
    c.writer.remove_privileges(caller, *target,
                               permissions::write_clears_set_id(caller, target->rec));
    c.io.keep(*target);
    c.reply_cache.record(caller, ino);  // whoever is asked again does not cut once more
    cut = true;
  }
}

Result<void> Filesystem::flush(Ino ino, Handle handle, std::uint64_t lock_owner) {
  Impl& c = *impl_;
  c.replies.note_handle_used(handle);
  const OpenFile* file = c.opens.file(handle);
  const bool writer = file && writes(file->flags);
  c.opens.remove_lock_owner(handle, lock_owner);
  c.advisory.drop_owner(ino, LockRequest::Kind::kPosix, lock_owner);
  ETCFS_CHECK(c.lease.wait());  // else what is lost with this epoch would go unheard
  return writer ? c.refused.take_error(ino, handle)
                : Result<void>{};  // a reader asks with fsync, if at all
}

Result<void> Filesystem::release(Ino ino, Handle handle, std::uint64_t flock_owner) {
  Impl& c = *impl_;
  // One that a dead process had done and not answered comes again; its number may be another's now.
  if (const OpenFile* file = c.opens.file(handle); file && file->ino != ino)
    return Reason::kInvalid;
  c.replies.note_handle_used(handle);
  if (const OpenInfo* info = c.opens.info(ino); info && info->user_handles == 1)
    c.split_appends.end(ino);
  if (flock_owner) c.advisory.drop_owner(ino, LockRequest::Kind::kFlock, flock_owner);
  // Processes drop what they have locked as they close; what is left are OFD locks, which the
  // kernel does not mention again, and a flock that was granted after its caller was killed.
  for (const auto& [owner, record] : c.opens.take_lock_owners(handle))
    for (const auto kind : {LockRequest::Kind::kPosix, LockRequest::Kind::kFlock})
      c.advisory.drop_owner(ino, kind, owner);
  return c.opener.close(handle);
}

}  // namespace etcfs::fs
