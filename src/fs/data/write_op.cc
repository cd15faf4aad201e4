#include "fs/data/write_op.h"

#include "fs/permissions/permissions.h"

namespace etcfs::fs {

Result<std::size_t> WriteOp::write(const Caller& caller, Ino ino, Handle handle,
                                   std::uint64_t offset, std::span<const std::byte> data,
                                   WriteFlags flags, block::Buffer* buffer) {
  if (data.empty()) return std::size_t{0};
  d_.replies.note_handle_used(handle);
  if (!flags.writeback) ETCFS_CHECK(check_descriptor(ino, handle, offset, data.size()));
  if (flags.writeback && d_.opens.refuses_mapped_pages(ino)) {
    d_.refused.invalidate(ino, offset, data.size());
    return Reason::kIo;
  }
  Write w{.ino = ino,
          .offset = offset,
          .data = data,
          .writeback = flags.writeback,
          .direct = !flags.writeback && d_.opens.is_direct(handle),
          .append = flags.append && !flags.writeback};
  PendingIo::Scope pending(
      d_.pending, PendingIo::kWrite, ino,
      {.begin = offset, .end = offset + data.size(), .direct = w.direct, .writeback = w.writeback});
  if (w.writeback && d_.stream.fenced()) {  // other nodes may have written there since
    if (d_.losses) d_.losses->record_refused_pages(ino);
    return Reason::kIo;
  }
  if (w.buffered() && d_.lease.suspended()) hide_pages(w);
  ETCFS_CHECK(acquire(w));
  if (w.direct) ETCFS_CHECK(wait_for_earlier_reads(w, pending));
  if (!permissions::may_write(w.file->rec, w.append)) return refuse(w, Reason::kPermission);

  const Pin pin(d_.cache, w.file);
  if (w.direct) flush_page_cache(w);
  d_.opens.note_written(ino);
  if (!w.append && offset > w.file->size) d_.pages.invalidate_tail(*w.file);
  if (w.buffered()) d_.release_gate.hold_back(*w.file);
  const auto at = d_.io.write(w.file, offset, data, w.append, buffer, w.writeback);
  if (!at) {
    const Result<std::size_t> reply = refuse(w, at.error());
    return w.writeback ? reply : d_.lease.failure(at.error());
  }
  d_.reply_cache.record(caller, ino, handle, data.size());
  if ((flags.sync || flags.dsync) && !w.direct) d_.io.begin_write_back(w.file);  // an FSYNC follows
  d_.writer.remove_privileges(caller, *w.file, flags.kill_suidgid);
  if (!w.writeback) d_.cut.commit(w.file);
  ETCFS_CHECK(correct_kernel_cache(w, *at));
  if (w.append && !w.direct) d_.split_appends.appended(w.file, offset, data.size());
  return data.size();
}

Result<void> WriteOp::check_descriptor(Ino ino, Handle handle, std::uint64_t offset,
                                       std::size_t size) {
  const Result<void> allowed = d_.opens.check_change(ino, handle);
  if (!allowed && !d_.opens.is_direct(handle)) d_.refused.invalidate(ino, offset, size);
  return allowed;
}

// While a buffered write waits, local readers must not see bytes that the file does not have yet.
void WriteOp::hide_pages(Write& w) {
  w.hidden = true;
  d_.pages.invalidate_covered(w.ino, w.offset, w.data.size());
}

// A writeback and the second part of a split append use an existing pin if there is one. They must
// not wait for a lock release, because that pin waits for them.
Result<void> WriteOp::acquire(Write& w) {
  const auto body = [&](Attempt& a) -> Result<InodeRef> {
    const bool second_part = w.append && !w.direct && w.offset % kBlockBytes == 0 &&
                             d_.split_appends.expects_more(w.ino);
    if (w.writeback || second_part)
      if (InodeRef pinned = d_.cache.pinned_for_change(w.ino)) return pinned;
    auto inode = a.inode(w.ino, LockMode::kExclusive);
    if (!inode && inode.error() == Reason::kRetry && w.buffered() && !w.hidden) return InodeRef{};
    if (inode && !(*inode)->is_regular()) return Reason::kInvalid;
    return inode;
  };
  for (w.file = nullptr;;) {
    ETCFS_TRY(w.file, d_.runner.run(w.writeback ? Access::kWriteback : Access::kChange, body));
    if (w.file) return {};
    hide_pages(w);
  }
}

// The kernel invalidates the range before a direct write, but a READ can bring a page back. A
// mapping could dirty that page, and its writeback would undo this write. Earlier READs therefore
// finish first, later ones wait, and flush_page_cache() invalidates the range again.
Result<void> WriteOp::wait_for_earlier_reads(Write& w, PendingIo::Scope& pending) {
  pending.requeue();
  const auto earlier_reads = [&] {
    return d_.pending.overlaps(PendingIo::kRead, w.ino, w.expected, w.expected_end(),
                               [&](const PendingRequest& r) { return pending.follows(r); });
  };
  for (;;) {
    if (w.append) w.expected = w.file->size;
    pending.set_range(w.expected, w.expected_end());
    if (!earlier_reads()) return {};
    d_.pending.wait([&] { return !earlier_reads() || d_.stream.fenced(); });
    ETCFS_CHECK(acquire(w));
  }
}

void WriteOp::flush_page_cache(const Write& w) {
  // A release clears kernel_pages before the pages are gone.
  if (!w.file->kernel_pages && !d_.cache.is_releasing(w.ino.family())) return;
  d_.pages.invalidate_touched(w.ino, w.expected, w.data.size());
  d_.pending.wait([&] {
    return d_.stream.fenced() ||
           !d_.pending.overlaps(PendingIo::kWrite, w.ino, w.expected, w.expected_end(),
                                [](const PendingRequest& r) { return r.writeback; });
  });
}

Result<std::size_t> WriteOp::refuse(const Write& w, Reason cause) {
  if (w.writeback) return d_.refused.lose(w.file, w.offset, w.data, cause);
  if (!w.direct) d_.refused.invalidate(w.ino, w.offset, w.data.size());
  return cause;
}

// The data has landed at `at`. For an append, the kernel may have assumed another offset; then its
// pages and its file size are wrong.
Result<void> WriteOp::correct_kernel_cache(const Write& w, std::uint64_t at) {
  const bool moved = at != w.offset;
  if (w.direct && at != w.expected) d_.pages.invalidate_touched(w.ino, at, w.data.size());
  if (w.buffered() && (moved || w.hidden || d_.cache.file_lock(w.ino) != LockMode::kExclusive))
    d_.pages.invalidate_covered(w.ino, w.offset, w.data.size());
  if (!w.direct) d_.copies.note_pages(*w.file);
  if (moved && d_.opens.is_open(w.ino)) {
    d_.kernel.invalidate_attributes(w.ino);
    d_.sizes.note_unknown(w.ino);
    if (w.direct && at > w.offset) d_.sizes.refresh(w.file);
  }
  if (w.writeback || d_.lease.valid()) return {};
  d_.lease.invalidate_again();  // local readers could see the pages during the wait
  ETCFS_CHECK(d_.lease.wait());
  d_.copies.note_pages(*w.file);  // that invalidation has cleared the flag
  return {};
}

}  // namespace etcfs::fs
