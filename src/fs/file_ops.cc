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

// Past the page cache (`direct`) the kernel drops the pages of the range before it sends the WRITE.
// A page that a READ brings back until here may be stored into, by a mapping, and written back
// later as a whole, with what stood there before this WRITE. So READs that have come first are
// answered first, later ones wait, and the pages go once more. What that makes the kernel write
// back is taken under the pin of this WRITE, whatever has become of the lock: the pin's end waits
// for it.
Result<std::size_t> Filesystem::write(const Caller& caller, Ino ino, Handle handle,
                                      std::uint64_t offset, std::span<const std::byte> data,
                                      WriteFlags flags, block::Buffer* buffer) {
  Impl& c = *impl_;
  if (data.empty()) return std::size_t{0};
  c.replies.note_handle_used(handle);
  if (!flags.writeback) ETCFS_CHECK(c.opens.take_lock_loss(handle));
  const bool direct = !flags.writeback && c.opens.is_direct(handle);
  const bool append = flags.append && !flags.writeback;
  PendingIo::Scope registered(c.pending, PendingIo::kWrite, ino,
                              {.begin = offset,
                               .end = offset + data.size(),
                               .direct = direct,
                               .writeback = flags.writeback});
  // Of pages that were dirty when this node's epoch was lost: others may have written there since.
  if (flags.writeback && c.d.stream.fenced()) {
    if (c.d.losses) c.d.losses->record_refused_pages(ino);
    return Reason::kIo;
  }
  InodeRef target;
  bool waited = false;
  if (c.lease.suspended() && !flags.writeback && !direct) {  // as below
    waited = true;
    c.pages.invalidate_covered(ino, offset, data.size());
  }
  const auto acquire = [&]() -> Result<void> {
    for (target = nullptr;;) {
      ETCFS_CHECK(c.runner.run(
          flags.writeback ? Access::kWriteback : Access::kChange, [&](Attempt& a) -> Result<void> {
            const bool second_part =
                append && !direct && offset % kBlockBytes == 0 && c.split_appends.expects_more(ino);
            if ((flags.writeback || second_part) && (target = c.cache.pinned_for_change(ino)))
              return {};
            auto inode = a.inode(ino, LockMode::kExclusive);
            if (!inode && inode.error() == Reason::kRetry && !waited && !flags.writeback && !direct)
              return {};
            if (!inode) return inode.error();
            if (!(*inode)->is_regular()) return Reason::kInvalid;
            target = *inode;
            return {};
          }));
      if (target) return {};
      // Parked: others may read these pages in the kernel; they are not the file's yet.
      waited = true;
      c.pages.invalidate_covered(ino, offset, data.size());
    }
  };
  ETCFS_CHECK(acquire());
  std::uint64_t expected = offset;
  if (direct) {
    registered.requeue();
    const auto reads_before = [&] {
      return c.pending.overlaps(PendingIo::kRead, ino, expected, expected + data.size(),
                                [&](const PendingRequest& r) { return registered.follows(r); });
    };
    for (;;) {
      if (append) expected = target->size;
      registered.set_range(expected, expected + data.size());
      if (!reads_before()) break;
      c.pending.wait([&] { return !reads_before() || c.d.stream.fenced(); });
      ETCFS_CHECK(acquire());
    }
  }
  if (!permissions::may_write(target->rec, append)) {
    if (flags.writeback) return c.refused.lose(target, offset, data, Reason::kPermission);
    if (!direct) c.refused.invalidate(ino, offset, data.size());
    return Reason::kPermission;
  }
  Pin pin(c.cache, target);
  // While a release drops pages the mark is gone before they are.
  const FamilyState* fam = c.cache.find_family(ino.family());
  if (direct && (target->kernel_pages || !fam || fam->closing)) {
    c.pages.invalidate_touched(ino, expected, data.size());
    c.pending.wait([&] {
      return c.d.stream.fenced() ||
             !c.pending.overlaps(PendingIo::kWrite, ino, expected, expected + data.size(),
                                 [](const PendingRequest& w) { return w.writeback; });
    });
  }
  c.opens.note_written(ino);
  if (!append && offset > target->size) c.pages.invalidate_tail(*target);
  if (!flags.writeback && !direct) c.release_gate.hold_back(*target);
  auto at = c.io.write(target, offset, data, append, buffer);
  if (!at && flags.writeback) return c.refused.lose(target, offset, data, at.error());
  if (!at && !direct) c.refused.invalidate(ino, offset, data.size());
  if (!at) return c.lease.failure(at.error());
  c.reply_cache.record(caller, ino, handle, data.size());
  if ((flags.sync || flags.dsync) && !direct) c.io.begin_write_back(target);  // an FSYNC follows
  c.writer.remove_privileges(caller, *target, flags.kill_suidgid);
  if (direct) {
    if (*at != expected) c.pages.invalidate_touched(ino, *at, data.size());
  } else {
    // Placed at the true end: what the kernel cached at its own idea of it is wrong.
    // (Not those of a write-back: the kernel keeps them locked until it is answered.)
    if (!flags.writeback &&
        (*at != offset || waited || c.cache.file_lock(ino) != LockMode::kExclusive))
      c.pages.invalidate_covered(ino, offset, data.size());
    c.copies.note_pages(*target);
  }
  // So is the size that the kernel will take from the answer, unless it has a larger one by then.
  if (*at != offset && c.opens.is_open(ino)) {
    c.d.kernel.invalidate_attributes(ino);
    c.sizes.note_unknown(ino);
    if (direct && *at > offset) c.sizes.refresh(target);
  }
  if (!flags.writeback && !c.lease.valid()) {
    c.lease.invalidate_again();  // others here can read them meanwhile
    ETCFS_CHECK(c.lease.wait());
    c.copies.note_pages(*target);  // the mark has gone with those that were dropped meanwhile
  }
  if (append && !direct) c.split_appends.appended(target, offset, data.size());
  return data.size();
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
