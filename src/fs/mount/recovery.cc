#include "fs/mount/recovery.h"

#include <fcntl.h>

#include <algorithm>
#include <cstdint>
#include <set>
#include <string>
#include <utility>

#include "base/log.h"
#include "fs/file/fanout.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kFilesAtOnce = 64;

}  // namespace

void Recovery::abandon() {
  d_.copies.abandon();
  for (const Ino ino : d_.opens.files()) d_.copies.break_leases(ino, /*writes=*/true);
  // The next epoch starts without locks, and inherits only handles.
  std::vector<Ino> files;
  for (const auto& [f, fam] : d_.cache.families())
    for (const auto& [index, inode] : fam->files) files.push_back(inode->ino);
  d_.retainer.protect_unlocked(std::move(files));
}

std::vector<OpenDescriptor> Recovery::open_descriptors() const {
  const std::vector<Ino> lost = this->lost();
  std::vector<OpenDescriptor> out;
  for (const auto& [handle, file] : d_.opens.handles()) {
    const bool locked = std::any_of(file.lock_owners.begin(), file.lock_owners.end(),
                                    [this, ino = file.ino](const auto& owner) {
                                      return d_.advisory.held_by(ino, owner.first);
                                    });
    const bool failed =
        d_.opens.has_write_error(file) || std::binary_search(lost.begin(), lost.end(), file.ino);
    out.push_back({handle, file.ino, file.flags, file.directory, file.direct, failed,
                   file.unlocked || locked});
  }
  std::sort(out.begin(), out.end(),
            [](const auto& a, const auto& b) { return a.handle < b.handle; });
  return out;
}

std::vector<Ino> Recovery::lost() const {
  const std::vector<Ino> recent = lost_in_this_epoch();
  std::set<Ino> lost(recent.begin(), recent.end());
  for (const auto& [ino, kept] : d_.opens.unreported()) lost.insert(ino);
  return {lost.begin(), lost.end()};
}

std::vector<Ino> Recovery::lost_in_this_epoch() const {
  std::set<Ino> lost;
  for (const std::string& key : d_.stream.lost_keys())
    if (const auto ino = d_.keys.parse_inode(key)) lost.insert(*ino);
  for (const auto& [f, fam] : d_.cache.families())
    for (const auto& [index, inode] : fam->files)
      if (inode->is_regular() && d_.io.is_dirty(*inode)) lost.insert(inode->ino);
  return {lost.begin(), lost.end()};
}

void Recovery::inherit(const std::vector<OpenDescriptor>& open) {
  for (const OpenDescriptor& o : open) {
    d_.opens.adopt(o);
    if (o.flags & O_PATH) d_.retainer.adopt(o.ino, o.handle);
  }
}

void Recovery::inherit(const Legacy& legacy) {
  for (Ino ino : legacy.pages) d_.copies.note_inherited(ino);
  d_.reply_cache.inherit(legacy.effects);
  inherit(legacy.open);
  inherit_lost(legacy.lost);
  d_.open_refs.publish_all();
  for (const LockOwner& o : legacy.lock_owners) d_.opens.add_lock_owner(o.handle, o.owner);
  d_.advisory.inherit(legacy.locks);
}

void Recovery::inherit_lost(const std::vector<Ino>& inodes) {
  for (Ino ino : inodes) d_.opens.note_unreported(ino);
}

Result<void> Recovery::restore(const Legacy& legacy) {
  Result<void> result;
  fan_out(d_.lifecycle.fibers(), legacy.files.size(), kFilesAtOnce, [&](std::size_t i) {
    const LegacyFile& file = legacy.files[i];
    const Result<void> done = restore_file(file, legacy.buffers);
    if (done || done.error() == Reason::kStale) return;  // kStale: deleted since
    if (done.error() == Reason::kFenced || done.error() == Reason::kShutdown) {
      result = done;
      return;
    }
    ETCFS_LOG_ERROR("data of a predecessor cannot be taken over", log::field("ino", file.ino.v),
                    log::field("reason", reason_name(done.error())));
    d_.opens.note_loss(file.ino);
    d_.refused.invalidate(file.ino, 0, file.size);
  });
  if (!result) return result;
  d_.locks.restored();
  d_.lifecycle.spawn([this] {  // the restored data is already overdue
    if (const GatePass pass = d_.lifecycle.enter(); pass) (void)d_.io.sync_all();
  });
  return {};
}

void Recovery::lock_open_files() {
  for (const Ino ino : d_.opens.files())
    (void)d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
      if (!d_.opens.is_open(ino)) return {};
      auto inode = a.inode(ino, LockMode::kShared);
      return inode ? Result<void>{} : inode.error();
    });
}

Result<void> Recovery::restore_file(const LegacyFile& file, std::span<const std::byte> buffers) {
  ETCFS_TRY(const InodeRef inode,
            d_.runner.lock_inode(Access::kChange, file.ino, LockMode::kExclusive));
  if (!inode->is_regular()) return Reason::kCorrupt;
  Pin pin(d_.cache, inode);
  if (file.cut <= inode->size) ETCFS_CHECK(d_.io.truncate(inode, file.cut));
  for (const LegacySegment& s : file.segments) {
    const std::uint64_t at = s.first << kBlockShift;
    if (at >= file.size) continue;
    const std::uint64_t bytes =
        std::min<std::uint64_t>(std::uint64_t{s.blocks} << kBlockShift, file.size - at);
    if (bytes == 0) continue;
    auto written = d_.io.write(inode, at, buffers.subspan(s.position, bytes), false);
    if (!written) return written.error();
  }
  // A truncate to the present size would free the blocks preallocated beyond it.
  if (file.size != inode->size || file.cut != UINT64_MAX)
    ETCFS_CHECK(d_.io.truncate(inode, file.size));
  else
    d_.io.touch(inode);  // changed times need a commit too
  inode->rec.mtime = file.mtime;
  inode->rec.ctime = file.ctime;
  inode->rec.mode = file.mode;
  d_.io.keep(*inode);
  return {};
}

}  // namespace etcfs::fs
