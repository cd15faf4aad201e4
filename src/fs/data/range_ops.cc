#include "fs/data/range_ops.h"

#include <fcntl.h>

#include <algorithm>
#include <optional>
#include <vector>

#include "fs/permissions/permissions.h"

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

constexpr std::uint64_t kPieceBytes = kMiB;
constexpr std::uint64_t kMaxCopied = 32 * kMiB;  // data bytes per call
constexpr std::uint64_t kMaxLength = kGiB;       // of a call, holes included

}  // namespace

// What a mapping has stored into a hole exists only in the kernel. Such pages are written back,
// under this call's pin, before a hole is reported.
Result<std::uint64_t> RangeOps::lseek(Ino ino, std::uint64_t offset, SeekWhat what) {
  bool mapped = false;
  ETCFS_TRY(const InodeRef target, d_.runner.run(Access::kRead, [&](Attempt& a) {
    mapped = d_.opens.has_writers(ino);
    return a.regular_file(ino, mapped ? LockMode::kExclusive : LockMode::kShared);
  }));
  const Pin pin = d_.runner.pin(target, mapped ? Pin::For::kChange : Pin::For::kRead);
  for (std::uint64_t written_back = 0;;) {
    const auto at = d_.body.seek(target, offset, what);
    ETCFS_CHECK(d_.lease.wait());
    if (!mapped || (!at && at.error() != Reason::kNoSuchOffset) || offset >= target->size())
      return at;
    const std::uint64_t hole = what == SeekWhat::kData ? offset : *at;
    const auto end = what == SeekWhat::kData ? at : d_.body.seek(target, hole, SeekWhat::kData);
    if (!end && end.error() != Reason::kNoSuchOffset) return end;
    const std::uint64_t behind = end ? *end : target->size();
    if (behind <= std::max(hole, written_back)) return at;
    d_.kernel.write_back_mappings(ino, hole, behind - hole);
    written_back = behind;
  }
}

Result<void> RangeOps::fallocate(const Caller& caller, Ino ino, Handle handle, int mode,
                                 std::uint64_t offset, std::uint64_t length) {
  const auto what = what_of(mode);
  if (!what) return Reason::kNotSupported;
  if (length == 0) return Reason::kInvalid;
  d_.kernel.note_handle_used(ino, handle);
  ETCFS_CHECK(d_.opens.check_change(ino, handle));
  Result<void> done =
      change_range(caller, ino, {*what, offset, length, (mode & FALLOC_FL_KEEP_SIZE) != 0});
  if (done) done = sync_if_synchronous(ino, handle);
  d_.body.announce_growth(ino);
  if (!done)
    note_failure(done.error(), ino, offset, *what == Allocation::What::kReserve ? 0 : length);
  return done;
}

// Copies in pieces through the ordinary read and write paths, so that it never holds one file while
// it waits for the other. Holes are preserved.
Result<std::uint64_t> RangeOps::copy_range(const Caller& caller, const CopyRange& asked,
                                           Tree* snapshots) {
  Caller unrecorded = caller;  // a replay repeats an unfinished copy
  unrecorded.request = 0;
  ETCFS_CHECK(d_.opens.check_change(asked.to, asked.to_handle));
  const std::uint64_t length = std::min(asked.length, kMaxLength);
  std::uint64_t done = 0, copied = 0;
  const auto seek = [&](std::uint64_t offset, SeekWhat what) {
    return snapshots ? snapshots->lseek(asked.from, offset, what) : lseek(asked.from, offset, what);
  };
  const auto piece = [&]() -> Result<std::uint64_t> {
    const std::uint64_t from = asked.from_offset + done, to = asked.to_offset + done;
    ETCFS_TRY(const AttrReply attr,
              snapshots ? snapshots->getattr(asked.from) : d_.attribute_ops.getattr(asked.from));
    // The kernel does not receive these attributes, so a slow copy has nothing to revoke.
    if (auto* request = RequestContext::current()) request->clear_timeouts();
    if (from >= attr.attr.size) return std::uint64_t{0};
    std::uint64_t n = std::min(length - done, attr.attr.size - from);
    const auto data = seek(from, SeekWhat::kData);
    if (!data && data.error() != Reason::kNoSuchOffset) return data.error();
    if (!data || *data > from) {
      if (data) n = std::min(n, *data - from);
      ETCFS_CHECK(change_range(unrecorded, asked.to, {Allocation::What::kPunch, to, n, false}));
      return n;
    }
    ETCFS_TRY(const std::uint64_t hole, seek(from, SeekWhat::kHole));
    n = std::min({n, hole - from, kPieceBytes});
    ETCFS_TRY(const ReadReply reply, snapshots ? snapshots->read(asked.from, 0, from, n, true)
                                               : d_.read_op.read(asked.from, 0, from, n, true));
    std::vector<std::byte> bytes;
    bytes.reserve(n);
    for (const auto& part : reply.pieces) bytes.insert(bytes.end(), part.begin(), part.end());
    copied += bytes.size();
    ETCFS_TRY(const InodeRef target, d_.runner.regular_for_change(asked.to));
    const bool clears = permissions::write_clears_set_id(caller, target->rec());
    return d_.write_op.write(unrecorded, asked.to, asked.to_handle, to, bytes,
                             {.kill_suidgid = clears}, nullptr);
  };
  while (done < length && copied < kMaxCopied) {
    const Result<std::uint64_t> n = piece();
    if (!n) note_failure(n.error(), asked.to, asked.to_offset + done, length - done);
    // Fencing discards what was copied, so the next epoch repeats all of it.
    if (!n && (done == 0 || n.error() == Reason::kFenced)) return n.error();
    if (!n || *n == 0) break;
    done += *n;
  }
  if (const Result<void> synced = sync_if_synchronous(asked.to, asked.to_handle); !synced) {
    note_failure(synced.error(), asked.to, asked.to_offset, done);
    return synced.error();
  }
  d_.reply_cache.record(caller, asked.to, asked.to_handle, done);
  d_.body.announce_growth(asked.to);  // by a hole
  d_.kernel.note_copied(asked.to, asked.to_offset, done);
  return done;
}

Result<void> RangeOps::change_range(const Caller& caller, Ino ino, const Allocation& asked) {
  for (unsigned attempt = 1;; ++attempt) {
    ETCFS_TRY(const InodeRef target, d_.runner.regular_for_change(ino));
    if (!permissions::may_write(target->rec(), /*append=*/asked.what == Allocation::What::kReserve))
      return Reason::kPermission;
    const Pin pin = d_.runner.pin(target);
    if (!asked.keep_size) d_.kernel.before_growth(*target, asked.offset + asked.length);
    const auto changed = d_.body.allocate(caller, target, asked);
    if (!changed && d_.runner.may_find_space(ino, changed.error(), attempt)) continue;
    if (!changed && d_.kernel.frees_holes_for(ino, changed.error(), attempt)) continue;
    ETCFS_CHECK(changed);
    d_.reply_cache.record(caller, ino);
    if (changed->lost_privileges) d_.kernel.attributes_changed(ino);
    return d_.body.finish_allocate(target, *changed);
  }
}

// The rejoin after a fence invalidates everything.
void RangeOps::note_failure(Reason cause, Ino ino, std::uint64_t offset, std::uint64_t length) {
  if (cause != Reason::kFenced) d_.kernel.changed_despite_error(ino, offset, length);
}

Result<void> RangeOps::sync_if_synchronous(Ino ino, Handle handle) {
  const OpenFile* file = d_.opens.file(handle);
  if (!d_.runner.is_sync_mount() && !(file && (file->flags & O_DSYNC))) return {};
  const Result<void> synced = d_.syncer.fsync(ino, handle, false);
  return synced || synced.error() == Reason::kFenced ? synced : Reason::kIo;
}

}  // namespace etcfs::fs
