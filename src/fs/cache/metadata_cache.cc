#include "fs/cache/metadata_cache.h"

#include <cstdint>
#include <map>
#include <string_view>

namespace etcfs::fs {
namespace {

constexpr std::uint64_t kAfterDotDot = 3;  // the lowest cookie that a listing returns

void add_pin(FamilyState& fam, InodeState& inode, Pin::For what) {
  fam.pins++;
  inode.pins++;
  if (what == Pin::For::kChange) inode.writer_pins++;
}

void drop_pin(FamilyState& fam, InodeState& inode, Pin::For what) {
  ETCFS_ASSERT(fam.pins > 0 && inode.pins > 0);
  inode.pins--;
  fam.pins--;
  if (what == Pin::For::kChange) inode.writer_pins--;
  fam.unpinned.notify_all();
}

}  // namespace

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
  if (!fam) return nullptr;
  const auto it = fam->files.find(ino.index());
  return it == fam->files.end() ? nullptr : it->second;
}

InodeRef MetadataCache::find_locked(Ino ino) const {
  if (!ino.is_directory()) return file_lock(ino) != LockMode::kNone ? find_file(ino) : nullptr;
  const FamilyState* fam = find_family(ino.family());
  return fam && d_.locks.usable(ino.family()).names != LockMode::kNone ? fam->dir : nullptr;
}

void MetadataCache::insert(FamilyState& fam, const InodeRef& inode) {
  inode_count_++;
  if (inode->ino.is_directory())
    fam.dir = inode;
  else
    fam.files.emplace(inode->ino.index(), inode);
  if (inode->ino == kRootIno) root_ = inode;
}

void MetadataCache::delete_file(InodeState& inode, StepNo by) {
  FamilyState& fam = family(inode.ino.family());
  inode.gone = true;
  inode_count_--;
  fam.deleted.insert_or_assign(inode.ino.index(), by);
  if (const auto it = fam.files.find(inode.ino.index()); it != fam.files.end()) {
    if (inode.pins > 0) fam.forgotten.push_back(it->second);
    fam.files.erase(it);
  }
  // A load in flight may still return a deleted inode, so the sweep must invalidate that load.
  if (!fam.files_complete && fam.deleted.size() >= fam.deleted_sweep)
    fam.files_generation = next_generation();
  sweep_deleted(fam);
}

void MetadataCache::deleted_by(Ino ino, StepNo step) {
  FamilyState* fam = find_family(ino.family());
  if (!fam) return;
  if (const auto found = fam->deleted.find(ino.index()); found != fam->deleted.end())
    found->second = step;
}

void MetadataCache::cancel_deletion(Ino ino) {
  FamilyState* fam = find_family(ino.family());
  if (!fam) return;
  fam->deleted.erase(ino.index());
  fam->files_complete = false;  // the next use reloads the inode
}

void MetadataCache::sweep_deleted(FamilyState& fam) {
  sweep(fam.deleted, fam.deleted_sweep,
        [committed = d_.stream.last_committed()](const auto& deleted) {
          return deleted.second <= committed;
        });
}

void MetadataCache::delete_directory(FamilyState& fam) {
  fam.dir->gone = true;
  fam.dir.reset();
  inode_count_--;
}

void MetadataCache::drop_names(FamilyState& fam) {
  if (fam.dir) inode_count_--;
  fam.drop_names();
}

void MetadataCache::drop_files(FamilyState& fam, const FileModes& keep) {
  const std::size_t before = fam.files.size();
  if (keep.none())
    fam.drop_files();
  else
    fam.drop_files(keep);
  inode_count_ -= before - fam.files.size();
}

bool MetadataCache::try_pin(InodeState& inode) {
  if (inode.gone) return false;
  FamilyState* fam = find_family(inode.ino.family());
  if (!fam) return false;
  if (file_lock(inode.ino) != LockMode::kExclusive) return false;
  add_pin(*fam, inode, Pin::For::kChange);
  return true;
}

void MetadataCache::unpin(InodeState& inode) {
  FamilyState* fam = find_family(inode.ino.family());
  ETCFS_ASSERT(fam);
  drop_pin(*fam, inode, Pin::For::kChange);
}

InodeRef MetadataCache::pinned_for_change(Ino ino) const {
  const InodeRef file = find_file(ino);
  return file && file->writer_pins > 0 ? file : nullptr;
}

Pin::Pin(MetadataCache& cache, InodeRef inode, For what)
    : inode_(std::move(inode)), family_(cache.family(inode_->ino.family())), what_(what) {
  add_pin(family_, *inode_, what_);
}

Pin::~Pin() { drop_pin(family_, *inode_, what_); }

// A damaged entry has no cookie, or one that is taken or out of range. It is listed at an unused
// one.
void FamilyState::keep_order() {
  const bool all_placed = order.size() == entries.size() && !order.contains(0);
  if (std::exchange(listed, true) && all_placed) return;
  order.clear();
  const std::uint64_t end = dir ? dir->rec.next_cookie : UINT64_MAX;
  std::map<std::string_view, Entries::value_type*> unplaced;
  for (auto& entry : entries) {
    const std::uint64_t cookie = entry.second.cookie;
    if (cookie < kAfterDotDot || cookie >= end || !order.emplace(cookie, &entry).second)
      unplaced.emplace(entry.first, &entry);
  }
  std::uint64_t cookie = kAfterDotDot;
  for (const auto& [name, entry] : unplaced) {
    while (!order.emplace(cookie, entry).second) ++cookie;
    entry->second.cookie = cookie;
    if (cookie >= end) dir->rec.next_cookie = cookie + 1;  // the limit itself was damaged
  }
}

}  // namespace etcfs::fs
