#include "fs/handoff/file_revoker.h"

#include <algorithm>

#include "base/log.h"

namespace etcfs::fs {

std::vector<Ino> FileRevoker::finish(FamilyState& fam, const LockRelease& release,
                                     const LeavingFiles& files) {
  const auto pinned = [](const InodeRef& file) { return file->pins.any(); };
  const auto changing = [](const InodeRef& file) { return file->pins.any_writer(); };
  fam.pins.wait([&] {
    return !fam.files.has_pinned_deletion(release) &&
           std::ranges::none_of(files.released, pinned) &&
           std::ranges::none_of(files.downgraded, changing);
  });
  write_back(files);
  return drop_unwritten(files);
}

void FileRevoker::forget(const FamilyState& fam, const LockRelease& release) {
  for (const InodeRef& inode : fam.files.concerned_by(release))
    if (release.keep.files.at(inode->ino.index()) == LockMode::kNone) {
      ETCFS_ASSERT(!inode->pins.any());
      if (inode->is_regular()) d_.io.drop(*inode);
    }
}

void FileRevoker::write_back(const LeavingFiles& files) {
  std::vector<InodeRef> dirty;
  for (const auto* list : {&files.released, &files.downgraded})
    for (const InodeRef& inode : *list)
      if (d_.io.is_dirty(*inode)) dirty.push_back(inode);
  // One device flush covers all files. The calls for single files then collect their errors.
  (void)d_.io.flush_many(dirty);
  for (auto& inode : dirty)
    if (!d_.io.flush(inode)) d_.opens.note_failed_writeback(inode->ino);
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
