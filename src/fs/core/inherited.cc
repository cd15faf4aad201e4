// What outlives this process: descriptors, unpublished data, effects of requests under way, and
// which files have pages in the kernel. Written here and in file/kept.cc, taken up here by the next
// process.
#include <algorithm>

#include "base/log.h"
#include "fs/file/fanout.h"
#include "fs/impl.h"

namespace etcfs::fs {
namespace {
using Table = MemoryFile::Table;
constexpr std::size_t kFilesAtOnce = 64;

}  // namespace

OpenReply Filesystem::open_reply(Handle handle) const {
  return {.handle = handle, .direct_io = impl_->opens.is_direct(handle)};
}

void Filesystem::drop_noted_pages() {
  impl_->inherited.invalidate_pages(impl_->copies.inherited());
}

void Filesystem::inherit(const Legacy& legacy) {
  Impl& c = *impl_;
  for (Ino ino : legacy.pages) note_pages(ino);
  c.reply_cache.inherit(legacy.effects);
  inherit(legacy.open);
  inherit_lost(legacy.lost);
  c.open_refs.publish_all();
  for (const LockOwner& o : legacy.lock_owners) c.opens.add_lock_owner(o.handle, o.owner);
  c.advisory.inherit(legacy.locks);
}

// The same calls again that led to what was there: cut, bytes, size, times.
Result<void> Core::restore_file(const LegacyFile& file, std::span<const std::byte> buffers) {
  ETCFS_TRY(const InodeRef inode,
            this->runner.lock_inode(Access::kChange, file.ino, LockMode::kExclusive));
  if (!inode->is_regular()) return Reason::kCorrupt;
  Pin pin(this->cache, inode);
  if (file.cut <= inode->size) ETCFS_CHECK(io.truncate(inode, file.cut));
  for (const LegacySegment& s : file.segments) {
    const std::uint64_t at = s.first << kBlockShift;
    if (at >= file.size) continue;
    const std::uint64_t bytes =
        std::min<std::uint64_t>(std::uint64_t{s.blocks} << kBlockShift, file.size - at);
    if (bytes == 0) continue;
    auto written = io.write(inode, at, buffers.subspan(s.position, bytes), false);
    if (!written) return written.error();
  }
  // A truncate to the size that it has would drop what is reserved behind it.
  if (file.size != inode->size || file.cut != UINT64_MAX)
    ETCFS_CHECK(io.truncate(inode, file.size));
  else
    io.touch(inode);  // times alone are to be published, too
  inode->rec.mtime = file.mtime;
  inode->rec.ctime = file.ctime;
  inode->rec.mode = file.mode;
  io.keep(*inode);
  return {};
}

Result<void> Filesystem::restore(const Legacy& legacy) {
  Impl& c = *impl_;
  Result<void> result;
  fan_out(c.lifecycle.fibers(), legacy.files.size(), kFilesAtOnce, [&](std::size_t i) {
    const LegacyFile& file = legacy.files[i];
    const Result<void> done = c.restore_file(file, legacy.buffers);
    if (done || done.error() == Reason::kStale) return;  // kStale: deleted since
    if (done.error() == Reason::kFenced || done.error() == Reason::kShutdown) {
      result = done;
      return;
    }
    ETCFS_LOG_ERROR("data of a predecessor cannot be taken over", log::field("ino", file.ino.v),
                    log::field("reason", reason_name(done.error())));
    c.opens.note_loss(file.ino);
    c.refused.invalidate(file.ino, 0, file.size);
  });
  if (!result) return result;
  c.d.locks.restored();
  c.lifecycle.spawn([&c] {  // it is older than it looks
    if (const GatePass pass = c.lifecycle.enter(); pass) (void)c.io.sync_all();
  });
  return {};
}

}  // namespace etcfs::fs
