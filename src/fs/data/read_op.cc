#include "fs/data/read_op.h"

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

namespace etcfs::fs {

Result<ReadReply> ReadOp::read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                               bool direct) {
  KernelCoherence::Read request(d_.kernel, ino, handle, offset, size, direct);
  for (bool may_read_ahead = offset == 0 && !direct;;) {
    request.wait_for_turn();
    ETCFS_TRY(const InodeRef file, d_.runner.run(Access::kRead, [&](Attempt& a) {
      return a.regular_file(ino, request.choose_lock());
    }));
    if (std::exchange(may_read_ahead, false) && read_ahead(file)) continue;
    if (!request.has_turn(*file)) continue;
    KernelCoherence::Read::Pass pass(request, file);
    if (!pass.admitted()) continue;
    auto data = d_.io.read(file, offset, size);
    if (!data) return d_.lease.failure(data.error());
    if (pass.complete()) return data;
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
