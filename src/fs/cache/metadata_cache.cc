#include "fs/cache/metadata_cache.h"

namespace etcfs::fs {

FamilyState& MetadataCache::family(Family f) {
  auto& slot = families_[f];
  if (!slot) slot = std::make_unique<FamilyState>(f);
  return *slot;
}

FamilyState* MetadataCache::find_family(Family f) const {
  auto it = families_.find(f);
  return it == families_.end() ? nullptr : it->second.get();
}

InodeRef MetadataCache::find_file(Ino ino) const {
  const FamilyState* fam = find_family(ino.family());
  return fam ? fam->files.find(ino.index()) : nullptr;
}

bool MetadataCache::is_changed_by_peers(Family f) const {
  return forwarding_.is_served(f) || uncommitted_.affect(f);
}

InodeRef MetadataCache::find_locked(Ino ino) const {
  if (!ino.is_directory()) return file_lock(ino) != LockMode::kNone ? find_file(ino) : nullptr;
  const FamilyState* fam = find_family(ino.family());
  return fam && d_.locks.usable(ino.family()).names != LockMode::kNone ? fam->dir() : nullptr;
}

void MetadataCache::insert(FamilyState& fam, const InodeRef& inode) {
  inode_count_++;
  if (inode->ino.is_directory())
    fam.names.inode_ = inode;
  else
    fam.files.insert(inode);
  if (inode->ino == kRootIno) root_ = inode;
}

void MetadataCache::set_all_files_loaded(FamilyState& fam) {
  fam.files.complete_ = true;
  fam.files.sweep_tombstones(d_.stream.last_committed());
}

void MetadataCache::delete_file(InodeState& inode, StepNo by) {
  FileTable& files = family(inode.ino.family()).files;
  evict(inode);
  files.erase(inode, by);
  files.sweep_tombstones(d_.stream.last_committed());
}

void MetadataCache::deleted_by(Ino ino, StepNo step) {
  FamilyState* fam = find_family(ino.family());
  if (!fam) return;
  auto& tombstones = fam->files.tombstones_;
  if (const auto found = tombstones.find(ino.index()); found != tombstones.end())
    found->second = step;
}

void MetadataCache::cancel_deletion(Ino ino) {
  FamilyState* fam = find_family(ino.family());
  if (!fam) return;
  fam->files.tombstones_.erase(ino.index());
  fam->files.extend(false);  // the next use reloads the inode, and a load in flight is void
}

void MetadataCache::delete_directory(FamilyState& fam) {
  evict(*fam.dir());
  fam.names.inode_.reset();
}

void MetadataCache::drop_names(FamilyState& fam) {
  if (fam.dir()) evict(*fam.dir());
  fam.names.clear();
}

void MetadataCache::drop_files(FamilyState& fam, const LockRelease& release) {
  const FileModes& keep = release.keep.files;
  const auto goes = [&](Ino ino) { return keep.at(ino.index()) == LockMode::kNone; };
  for (const InodeRef& file : fam.files.concerned_by(release))
    if (goes(file->ino)) evict(*file);
  if (release.single_files)
    fam.files.drop_moved(release);
  else
    fam.files.keep_only(keep);
  fam.peers.forget(goes);
}

void MetadataCache::evict(InodeState& inode) {
  inode.mark_gone();
  inode_count_--;
}

bool MetadataCache::try_pin(InodeState& inode) {
  if (inode.gone()) return false;
  FamilyState* fam = find_family(inode.ino.family());
  if (!fam) return false;
  if (file_lock(inode.ino) != LockMode::kExclusive) return false;
  add_pin(*fam, inode, /*writer=*/true);
  return true;
}

void MetadataCache::unpin(InodeState& inode) {
  FamilyState* fam = find_family(inode.ino.family());
  ETCFS_ASSERT(fam);
  drop_pin(*fam, inode, /*writer=*/true);
}

InodeRef MetadataCache::pinned_for_change(Ino ino) const {
  const InodeRef file = find_file(ino);
  return file && file->pins.any_writer() ? file : nullptr;
}

void MetadataCache::add_pin(FamilyState& fam, InodeState& inode, bool writer) {
  fam.pins.count_++;
  inode.pins.all_++;
  inode.pins.writers_ += writer;
}

void MetadataCache::drop_pin(FamilyState& fam, InodeState& inode, bool writer) {
  ETCFS_ASSERT(fam.pins.any() && inode.pins.any());
  fam.pins.count_--;
  inode.pins.all_--;
  inode.pins.writers_ -= writer;
  fam.pins.dropped_.notify_all();
}

Pin::Pin(MetadataCache& cache, InodeRef inode, For what)
    : inode_(std::move(inode)), family_(cache.family(inode_->ino.family())), what_(what) {
  MetadataCache::add_pin(family_, *inode_, what_ == For::kChange);
}

Pin::~Pin() { MetadataCache::drop_pin(family_, *inode_, what_ == For::kChange); }

}  // namespace etcfs::fs
