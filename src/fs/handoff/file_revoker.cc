#include "fs/handoff/file_revoker.h"

#include <algorithm>

#include "base/log.h"
#include "fs/lifecycle/task_set.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kFullPoolPause = 2s;

void remove_withheld(const LockRelease& release, LeavingFiles& files) {
  if (release.withheld.none()) return;
  for (auto* list : {&files.released, &files.downgraded})
    std::erase_if(*list, [&](const InodeRef& file) {
      return release.withheld.at(file->ino.index()) != LockMode::kNone;
    });
}

}  // namespace

std::vector<Ino> FileRevoker::finish(FamilyState& fam, const LockRelease& release,
                                     LeavingFiles files) {
  const auto pinned = [](const InodeRef& file) { return file->pins.any(); };
  const auto changing = [](const InodeRef& file) { return file->pins.any_writer(); };
  const auto idle = [&] {
    remove_withheld(release, files);
    return !fam.files.has_pinned_deletion(release) &&
           std::ranges::none_of(files.released, pinned) &&
           std::ranges::none_of(files.downgraded, changing);
  };
  while (!fam.pins.wait_until(rt::now() + kDevicePatience, idle)) note_stall(fam);
  // A flush that its caller has stopped waiting for has no pin, and may be repeating a failed
  // write.
  const auto writing = [](const InodeRef& file) { return FileIo::is_in_writeback(*file); };
  for (bool again = true; again;) {
    // A full thin pool takes the data once it has grown, so the lock stays until then.
    const bool awaits_pool = write_back_finds_full(fam, release, files) && !d_.stream.fenced() &&
                             !d_.lifecycle.closed() && d_.lifecycle.sleep_for(kFullPoolPause);
    remove_withheld(release, files);
    again = awaits_pool || std::ranges::any_of(dirty_files(files), writing);
  }
  return drop_unwritten(files);
}

void FileRevoker::note_stall(const FamilyState& fam) {
  if (!d_.lease.healthy()) d_.locks.withhold(fam.family, d_.policy.files_in_io(fam));
}

void FileRevoker::forget(const FamilyState& fam, const LockRelease& release) {
  for (const InodeRef& inode : fam.files.concerned_by(release))
    if (release.keep.files.at(inode->ino.index()) == LockMode::kNone) {
      ETCFS_ASSERT(!inode->pins.any());
      if (inode->is_regular()) d_.io.drop(*inode);
    }
}

std::vector<InodeRef> FileRevoker::dirty_files(const LeavingFiles& files) const {
  std::vector<InodeRef> dirty;
  for (const auto* list : {&files.released, &files.downgraded})
    for (const InodeRef& inode : *list)
      if (d_.io.is_dirty(*inode)) dirty.push_back(inode);
  return dirty;
}

void FileRevoker::write_back(const FamilyState& fam, const LockRelease& release,
                             LeavingFiles files) {
  write_back_finds_full(fam, release, std::move(files));
}

bool FileRevoker::write_back_finds_full(const FamilyState& fam, const LockRelease& release,
                                        LeavingFiles files) {
  const std::vector<InodeRef> dirty = dirty_files(files);
  if (dirty.empty()) return false;
  const auto full = std::make_shared<bool>();
  const auto writeback = [this, dirty, full] {
    // One device flush covers all files. The calls for single files then collect their errors.
    (void)d_.io.flush_many(dirty);
    for (const InodeRef& inode : dirty) {
      const Result<void> flushed = d_.io.flush(inode);
      if (flushed) continue;
      *full = *full || flushed.error() == Reason::kDeviceFull;
      d_.opens.note_failed_writeback(inode->ino, flushed.error());
    }
  };
  await_task(d_.lifecycle, writeback, kDevicePatience, [&] {
    note_stall(fam);
    remove_withheld(release, files);
    return dirty_files(files).empty();
  });
  return *full;
}

// Data that the last writeback could not store is reported as lost. Writing it without the lock
// could overwrite another node's changes.
std::vector<Ino> FileRevoker::drop_unwritten(const LeavingFiles& files) {
  std::vector<Ino> lost;
  for (const auto* list : {&files.released, &files.downgraded})
    for (const InodeRef& inode : *list) {
      if (!d_.io.is_dirty(*inode)) continue;
      d_.io.discard_unwritten(*inode);
      if (d_.stream.fenced()) continue;  // the next epoch writes the data or reports its loss
      d_.opens.note_loss(inode->ino);
      d_.opens.note_discarded({inode->ino, Ino(inode->ino.family(), 0)});
      lost.push_back(inode->ino);
    }
  if (lost.empty()) return lost;
  ETCFS_LOG_ERROR("data loss: write-back failed before the files' lock was released",
                  log::field("files", lost.size()), log::field("ino", lost.front().v));
  std::sort(lost.begin(), lost.end());
  return lost;
}

}  // namespace etcfs::fs
