#include "fs/data/read_op.h"

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

namespace etcfs::fs {

Result<ReadReply> ReadOp::read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                               bool direct) {
  d_.replies.note_handle_used(handle);
  PendingIo::Scope registered(d_.pending, PendingIo::kRead, ino,
                              {.begin = offset, .end = offset + size, .direct = direct});
  auto overlaps = [&] {
    return d_.pending.overlaps(PendingIo::kWrite, ino, offset, offset + size,
                               [&](const PendingRequest& w) { return registered.follows(w); });
  };
  // The kernel takes the file size from the first short reply, and ignores that of READs sent
  // earlier. A READ beyond the end therefore waits for earlier ones that reach the end.
  std::uint64_t end = UINT64_MAX;
  auto too_early = [&] {
    return !direct && offset > end &&
           d_.pending.overlaps(PendingIo::kRead, ino, end, end + 1, [&](const PendingRequest& r) {
             return !r.direct && registered.follows(r);
           });
  };
  bool tried_readahead = false;
  for (;;) {
    registered.admit(LockMode::kNone);
    d_.pending.wait([&] { return (!overlaps() && !too_early()) || d_.stream.fenced(); });
    InodeRef target;
    LockMode mode{};
    ETCFS_CHECK(d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
      // Pages that a mapping may write are cached only under the exclusive lock.
      mode = d_.opens.has_writers(ino) ? LockMode::kExclusive : LockMode::kShared;
      auto inode = a.inode(ino, mode);
      if (!inode) return inode.error();
      if (!(*inode)->is_regular()) return Reason::kInvalid;
      target = *inode;
      return {};
    }));
    if (offset == 0 && !direct && !std::exchange(tried_readahead, true) && read_ahead(target))
      continue;
    end = target->size;
    if (too_early()) continue;
    Pin pin(d_.cache, target, Pin::For::kRead);
    FamilyState& fam = d_.cache.family(ino.family());
    // After the close, a reply would be cached behind the invalidation pass. A direct READ caches
    // nothing, and its pin keeps the lock.
    const auto in_time = [&] { return direct || meta::covers(d_.cache.file_lock(ino), mode); };
    if (!direct && d_.release_gate.admits_read(fam, ino, mode))
      registered.admit(mode);
    else
      d_.release_gate.hold_back(*target);
    if (!in_time()) continue;
    std::unique_ptr<cluster::LockService::Reservation> kept;  // guarantees progress
    // Any page may lead its reader beyond the old end, where a mapping would raise SIGBUS.
    if (!direct && !d_.sizes.is_current(ino)) {
      kept = d_.locks.reserve({{ino.family()}});
      d_.sizes.refresh(target);
    }
    auto data = d_.io.read(target, offset, size);
    if (!data) return d_.lease.failure(data.error());
    if (!in_time() || target->gone || overlaps() || !d_.lease.valid()) continue;
    if (!direct) fam.read_replied = rt::now();
    d_.copies.note_pages(*target);
    target->kernel_tail = target->kernel_tail ||
                          (!direct && offset + size > target->size - target->size % kBlockBytes);
    return data;
  }
}

// A program that traverses a directory reads small files mostly in the order of their creation,
// which is also their order on the device. The next ones are therefore read with this one.
bool ReadOp::read_ahead(const InodeRef& inode) {
  const std::size_t limit = d_.io.worth_reading_with(*inode);
  FamilyState* fam = limit > 0 ? d_.cache.find_family(inode->ino.family()) : nullptr;
  if (!fam || !fam->history.note_small_read()) return false;
  std::vector<InodeRef> next;
  const FileModes& held = d_.locks.usable(fam->family).files;
  const std::uint32_t index = inode->ino.index();
  for (std::uint32_t i = index + 1; next.size() + 1 < limit && i < index + 2 * limit; ++i) {
    InodeRef file = fam->files.find(i);
    if (file && held.at(i) != LockMode::kNone) next.push_back(std::move(file));
  }
  d_.io.read_together(inode, next);
  return true;
}

}  // namespace etcfs::fs
