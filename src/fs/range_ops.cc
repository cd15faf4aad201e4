// Operations on ranges of files whose requests carry no bytes: lseek for data and holes, fallocate,
// copy_file_range. For the last two the kernel has sent what was dirty of the ranges in its pages,
// and drops those of what has changed when it has the answer; those of other nodes went with the
// lock.
#include <fcntl.h>

#include <algorithm>

#include "fs/impl.h"

namespace etcfs::fs {
namespace {

// COLLAPSE_RANGE, INSERT_RANGE and UNSHARE_RANGE never arrive: the kernel refuses them for FUSE.
std::optional<Allocation::What> what_of(int mode) {
  switch (mode & ~FALLOC_FL_KEEP_SIZE) {
    case 0:
      return Allocation::What::kReserve;
    case FALLOC_FL_ZERO_RANGE:
      return Allocation::What::kZero;
    case FALLOC_FL_PUNCH_HOLE:
      if (mode & FALLOC_FL_KEEP_SIZE) return Allocation::What::kPunch;
      break;
  }
  return std::nullopt;
}

Result<void> change_range(Core& c, const Caller& caller, Ino ino, const Allocation& asked) {
  ETCFS_TRY(const InodeRef target, c.runner.regular_for_change(ino));
  if (!permissions::may_write(target->rec, /*append=*/asked.what == Allocation::What::kReserve))
    return Reason::kPermission;
  const Pin pin(c.cache, target);
  if (!asked.keep_size && asked.offset + asked.length > target->size)
    c.pages.invalidate_tail(*target);
  if (const auto r = c.io.allocate(target, asked); !r) return c.lease.failure(r.error());
  if (target->gone) return Reason::kStale;
  c.writer.remove_privileges(caller, *target,
                             permissions::write_clears_set_id(caller, target->rec));
  c.reply_cache.record(caller, ino);
  return c.lease.wait();
}

// The kernel sends no FSYNC after fallocate or copy_file_range.
bool is_synchronous(const Core& c, Handle handle) {
  const OpenFile* file = c.opens.file(handle);
  return c.options.sync || (file && (file->flags & O_DSYNC));
}

constexpr std::uint64_t kPieceBytes = kMiB;
constexpr std::uint64_t kMostCopied = 32 * kMiB;  // of bytes, by one call; more are asked for again
constexpr std::uint64_t kMostLength = kGiB;       // of a call, holes included

}  // namespace

// What a mapping has stored into a hole is data, and stands in the kernel alone: where there may be
// such pages it is made to write them back, before a hole is answered. They are taken under our
// pin.
Result<std::uint64_t> Filesystem::lseek(Ino ino, Handle, std::uint64_t offset, SeekWhat what) {
  Impl& c = *impl_;
  InodeRef target;
  bool mapped = false;
  ETCFS_CHECK(c.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
    mapped = c.opens.has_writers(ino);
    auto inode = a.inode(ino, mapped ? LockMode::kExclusive : LockMode::kShared);
    if (!inode) return inode.error();
    target = *inode;
    return {};
  }));
  if (!target->is_regular()) return Reason::kInvalid;
  Pin pin(c.cache, target, mapped ? Pin::For::kChange : Pin::For::kRead);
  for (std::uint64_t written_back = 0;;) {
    const auto at = c.io.seek(target, offset, what);
    ETCFS_CHECK(c.lease.wait());
    if (!mapped || (!at && at.error() != Reason::kNoSuchOffset) || offset >= target->size)
      return at;
    const std::uint64_t hole = what == SeekWhat::kData ? offset : *at;
    const auto end = what == SeekWhat::kData ? at : c.io.seek(target, hole, SeekWhat::kData);
    if (!end && end.error() != Reason::kNoSuchOffset) return end;
    const std::uint64_t behind = end ? *end : target->size;
    if (behind <= std::max(hole, written_back)) return at;
    c.pages.invalidate_touched(ino, hole, behind - hole);
    written_back = behind;
  }
}

Result<void> Filesystem::fallocate(const Caller& caller, Ino ino, Handle handle, int mode,
                                   std::uint64_t offset, std::uint64_t length) {
  Impl& c = *impl_;
  const auto what = what_of(mode);
  if (!what) return Reason::kNotSupported;
  if (length == 0) return Reason::kInvalid;
  c.replies.note_handle_used(handle);
  ETCFS_CHECK(c.opens.take_lock_loss(handle));
  ETCFS_CHECK(
      change_range(c, caller, ino, {*what, offset, length, (mode & FALLOC_FL_KEEP_SIZE) != 0}));
  if (is_synchronous(c, handle) && !fsync(ino, handle, false)) return Reason::kIo;
  return {};
}

// Piece by piece, each read and then written like one of a program's: nothing of the one file is
// held while the other is waited for. Holes stay holes.
Result<std::uint64_t> Filesystem::copy_range(const Caller& caller, const CopyRange& asked) {
  Impl& c = *impl_;
  Caller unnoted =
      caller;  // a part is no answer: who is asked again before the end does it all again
  unnoted.request = 0;
  ETCFS_CHECK(c.opens.take_lock_loss(asked.to_handle));
  const std::uint64_t length = std::min(asked.length, kMostLength);
  std::uint64_t done = 0, copied = 0;
  const auto piece = [&]() -> Result<std::uint64_t> {
    const std::uint64_t from = asked.from_offset + done, to = asked.to_offset + done;
    ETCFS_TRY(const AttrReply attr, getattr(asked.from));
    if (from >= attr.attr.size) return std::uint64_t{0};
    std::uint64_t n = std::min(length - done, attr.attr.size - from);
    const auto data = lseek(asked.from, 0, from, SeekWhat::kData);
    if (!data && data.error() != Reason::kNoSuchOffset) return data.error();
    if (!data || *data > from) {
      if (data) n = std::min(n, *data - from);
      ETCFS_CHECK(change_range(c, unnoted, asked.to, {Allocation::What::kPunch, to, n, false}));
      return n;
    }
    ETCFS_TRY(const std::uint64_t hole, lseek(asked.from, 0, from, SeekWhat::kHole));
    n = std::min({n, hole - from, kPieceBytes});
    ETCFS_TRY(const ReadReply reply, read(asked.from, 0, from, n, true));
    std::vector<std::byte> bytes;
    bytes.reserve(n);
    for (const auto& part : reply.pieces) bytes.insert(bytes.end(), part.begin(), part.end());
    copied += bytes.size();
    ETCFS_TRY(const InodeRef target, c.runner.regular_for_change(asked.to));
    const bool clears = permissions::write_clears_set_id(caller, target->rec);
    return write(unnoted, asked.to, asked.to_handle, to, bytes, {.kill_suidgid = clears});
  };
  while (done < length && copied < kMostCopied) {
    const Result<std::uint64_t> n = piece();
    // With the epoch what was copied in it is gone, too: the next one does all of it.
    if (!n && (done == 0 || n.error() == Reason::kFenced)) return n.error();
    if (!n || *n == 0) break;
    done += *n;
  }
  if (is_synchronous(c, asked.to_handle))
    if (!fsync(asked.to, asked.to_handle, false)) return Reason::kIo;
  c.reply_cache.record(caller, asked.to, asked.to_handle, done);
  return done;
}

}  // namespace etcfs::fs
