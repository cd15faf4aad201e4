#include "fs/handoff/file_revoker.h"

#include <algorithm>
#include <cstdint>
#include <utility>

#include "base/log.h"

namespace etcfs::fs {

void FileRevoker::invalidate(FamilyState& fam, const LockRelease& release) {
  for (fam.passes = 0;; fam.passes++) {
    const Leaving files = leaving(fam, release);
    invalidate_pages(files);
    flush_files(files);
    d_.copies.wait_until_idle();
    if (clean(leaving(fam, release))) return;  // includes files created or opened meanwhile
  }
}

void FileRevoker::finish(FamilyState& fam, const LockRelease& release) {
  const Leaving files = leaving(fam, release);
  std::vector<Ino> unlocked;
  for (const InodeRef& file : files.released) {
    d_.copies.invalidate_acl(*file);
    unlocked.push_back(file->ino);
  }
  d_.retainer.protect_unlocked(std::move(unlocked));
  fam.pins.wait([&] { return !fam.files.has_pinned_deletion(release) && !files.pinned(); });
  flush_files(files);
  drop_unwritten(files);
  for (const Ino ino : d_.opens.in_family(fam.family))
    if (!ino.is_directory() && release.lowers(ino) && d_.opens.open_by_user(ino))
      d_.copies.break_leases(ino, /*writes=*/release.keep.files.at(ino.index()) == LockMode::kNone);
}

void FileRevoker::forget(FamilyState& fam, const FileModes& keep) {
  for (auto& [index, inode] : fam.files.all())
    if (keep.at(index) == LockMode::kNone) {
      ETCFS_ASSERT(inode->pins == 0);
      d_.sizes.note_unlocked(*inode);
      if (inode->is_regular()) d_.io.drop(*inode);
    }
  d_.cache.drop_files(fam, keep);
}

FileRevoker::Leaving FileRevoker::leaving(const FamilyState& fam,
                                          const LockRelease& release) const {
  Leaving out;
  const FileModes& have = d_.locks.usable(fam.family).files;
  for (const auto& [index, inode] : fam.files.all()) {
    const LockMode stays = release.keep.files.at(index);
    const LockMode had = release.closed ? release.held.files.at(index) : have.at(index);
    if (stays == LockMode::kNone)
      out.released.push_back(inode);
    else if (stays < had)
      out.downgraded.push_back(inode);
  }
  return out;
}

// invalidate_pages() clears the flags first, and each cacheable reply sets them again.
bool FileRevoker::clean(const Leaving& files) const {
  const auto marked = [](const InodeRef& i) { return i->kernel_pages || i->kernel_attrs; };
  return std::none_of(files.released.begin(), files.released.end(), marked) &&
         std::none_of(files.downgraded.begin(), files.downgraded.end(),
                      [&](const InodeRef& i) { return d_.opens.has_writers(i->ino) && marked(i); });
}

void FileRevoker::invalidate_pages(const Leaving& files) {
  std::vector<Ino> inodes;
  const auto drop = [&](const InodeRef& inode) {
    if (!inode->kernel_attrs && !inode->kernel_pages) return;
    inodes.push_back(inode->ino);
    inode->kernel_attrs = inode->kernel_pages = false;
  };
  for (const InodeRef& inode : files.released) drop(inode);
  for (const InodeRef& inode : files.downgraded) {  // only mappings can have dirty pages
    if (d_.opens.has_writers(inode->ino)) drop(inode);
  }
  std::sort(inodes.begin(), inodes.end());
  if (!inodes.empty()) d_.pages.invalidate(inodes);
}

void FileRevoker::flush_files(const Leaving& files) {
  std::vector<InodeRef> dirty;
  for (const auto* list : {&files.released, &files.downgraded})
    for (const InodeRef& inode : *list)
      if (inode->is_regular() && d_.io.is_dirty(*inode)) dirty.push_back(inode);
  // One device flush covers all files. The calls for single files then collect their errors.
  (void)d_.io.flush_many(dirty);
  for (auto& inode : dirty)
    if (!d_.io.flush(inode)) d_.opens.note_failed_writeback(inode->ino);
}

// Data that the last writeback could not store is reported as lost. Writing it without the lock
// could overwrite another node's changes.
void FileRevoker::drop_unwritten(const Leaving& files) {
  std::vector<Ino> lost;
  for (const auto* list : {&files.released, &files.downgraded})
    for (const InodeRef& inode : *list) {
      if (!inode->is_regular() || !d_.io.is_dirty(*inode)) continue;
      d_.io.discard_unwritten(*inode);
      if (d_.stream.fenced()) continue;  // the next epoch writes the data or reports its loss
      d_.opens.note_loss(inode->ino);
      d_.opens.note_discarded({inode->ino, Ino(inode->ino.family(), 0)});
      lost.push_back(inode->ino);
    }
  if (lost.empty()) return;
  ETCFS_LOG_ERROR("data loss: write-back failed before the files' lock was released",
                  log::field("files", lost.size()), log::field("ino", lost.front().v));
  std::sort(lost.begin(), lost.end());
  d_.pages.invalidate(lost);
}

bool FileRevoker::Leaving::pinned() const {
  const auto any = [](const std::vector<InodeRef>& list, std::uint32_t InodeState::*pins) {
    return std::any_of(list.begin(), list.end(), [&](const auto& i) { return (*i).*pins > 0; });
  };
  return any(released, &InodeState::pins) || any(downgraded, &InodeState::writer_pins);
}

}  // namespace etcfs::fs
