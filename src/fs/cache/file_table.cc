#include "fs/cache/file_table.h"

#include <algorithm>

namespace etcfs::fs {
namespace {

template <class Visit>
void for_each_index(const cluster::FileModes& files, Visit visit) {
  for (const meta::FileRange& range : files.ranges())
    for (std::uint32_t index = range.first; index <= range.last; ++index) visit(index);
}

cluster::FileModes outside(const cluster::FileModes& files) {
  using cluster::LockMode;
  return cluster::FileModes::combine(files, LockMode::kExclusive, [](LockMode mode, LockMode all) {
    return mode == LockMode::kNone ? all : LockMode::kNone;
  });
}

}  // namespace

std::vector<InodeRef> FileTable::concerned_by(const cluster::LockRelease& release) const {
  std::vector<InodeRef> files;
  const cluster::FileModes concerned =
      release.single_files ? release.lowered : merge(release.lowered, outside(release.keep.files));
  for (const meta::FileRange& range : concerned.ranges())
    for (auto it = inodes_.lower_bound(range.first); it != inodes_.end() && it->first <= range.last;
         ++it)
      files.push_back(it->second);
  return files;
}

void FileTable::note_moved(const cluster::FileModes& files, const cluster::FileModes& least) {
  if (moved_.size() >= kLeastSweep) {
    moved_.clear();
    generation_ = next_generation();
  }
  for_each_index(files, [&](std::uint32_t index) {
    Move& move = moved_[index];
    move.changed = next_generation();
    if (least.at(index) == cluster::LockMode::kNone) move.unlocked = move.changed;
  });
}

void FileTable::drop_moved(const cluster::LockRelease& release) {
  note_moved(release.lowered, release.keep.files);
  for_each_index(release.lowered, [&](std::uint32_t index) {
    if (release.keep.files.at(index) != cluster::LockMode::kNone) return;
    inodes_.erase(index);
    tombstones_.erase(index);
  });
}

bool FileTable::has_pinned_deletion(const cluster::LockRelease& release) {
  std::erase_if(pinned_deletions_, [](const InodeRef& file) { return !file->pins.any(); });
  return std::ranges::any_of(pinned_deletions_,
                             [&](const InodeRef& file) { return release.lowers(file->ino); });
}

void FileTable::insert(const InodeRef& file) {
  tombstones_.erase(file->ino.index());  // of a load that did not find it
  inodes_.emplace(file->ino.index(), file);
}

void FileTable::erase(const InodeState& file, StepNo by) {
  const std::uint32_t index = file.ino.index();
  tombstones_.insert_or_assign(index, by);
  if (const auto it = inodes_.find(index); it != inodes_.end()) {
    if (file.pins.any()) pinned_deletions_.push_back(it->second);
    inodes_.erase(it);
  }
  // A load in flight may still return a deleted inode, so the next sweep must invalidate that load.
  if (!complete_ && tombstones_.size() >= tombstone_sweep_) generation_ = next_generation();
}

void FileTable::sweep_tombstones(StepNo committed) {
  sweep(tombstones_, tombstone_sweep_,
        [committed](const auto& tombstone) { return tombstone.second <= committed; });
}

void FileTable::forget(const InodeState& file, bool ends_loads) {
  // A load in flight may have read the record before this node's change, or one whose tombstone a
  // complete table has dropped.
  if (ends_loads || complete_ || file.stored_by() != StepNo{}) generation_ = next_generation();
  complete_ = false;
  trimmed_ = true;
  inodes_.erase(file.ino.index());
}

void FileTable::keep_only(const cluster::FileModes& keep) {
  generation_ = next_generation();
  const auto goes = [&](const auto& item) {
    return keep.at(item.first) == cluster::LockMode::kNone;
  };
  const cluster::FileModes released = outside(keep);
  for (const meta::FileRange& range : released.ranges())
    inodes_.erase(inodes_.lower_bound(range.first), inodes_.upper_bound(range.last));
  std::erase_if(tombstones_, goes);
  if (!keep.none()) return;
  complete_ = trimmed_ = false;
  single_loads_ = 0;
}

}  // namespace etcfs::fs
