#include "fs/lifetime/inode_allocator.h"

#include <sys/stat.h>

#include <algorithm>
#include <memory>
#include <optional>
#include <utility>

#include "fs/permissions/permissions.h"

namespace etcfs::fs {
namespace {

constexpr std::uint32_t kMaxSubdirectories = 0xfffffff0;
constexpr std::uint32_t kReservedIndices = 8192, kGrantedIndices = 1024;

}  // namespace

Result<InodeRef> InodeAllocator::create(Attempt& a, const Caller& caller, FamilyState& dir,
                                        const NewInode& what, Transaction& txn) {
  if (d_.limits.full()) return Reason::kMetadataFull;
  const bool is_dir = S_ISDIR(what.mode);
  InodeState& parent = *dir.dir;
  if (is_dir && parent.rec.nlink >= kMaxSubdirectories) return Reason::kTooManyLinks;
  if (permissions::is_immutable(parent.rec)) return Reason::kPermission;
  ETCFS_TRY(meta::Inode initial, permissions::new_inode(caller, parent.rec, what.mode));
  const VolumeId volume = initial.volume = parent.rec.volume;
  initial.symlink = what.symlink;
  ETCFS_CHECK(
      a.require_quota(volume, meta::inode_usage(initial) + Amount{.metadata = what.entry_usage}));
  ETCFS_TRY(FamilyState* const home,
            is_dir ? new_family(a, volume, txn) : allocation_family(a, dir, txn));

  auto inode = std::make_shared<InodeState>();
  inode->ino = is_dir ? Ino(home->family, 0) : next_ino(dir, *home, txn);
  meta::Inode& rec = inode->rec = std::move(initial);
  rec.nlink = is_dir ? 2 : 1;
  rec.atime = rec.mtime = rec.ctime = rec.btime = wall_now();
  rec.rdev = what.rdev;
  if (is_dir) {
    rec.parent = parent.ino;
    rec.birth_family = home->family;
    rec.birth_bound = home->birth_safe;
    rec.next_cookie = meta::kFirstCookie;
    home->last_used = rt::now();
    parent.rec.nlink++;
  }
  d_.cache.insert(*home, inode);
  return inode;
}

void InodeAllocator::return_unused(FamilyState& dir, const FileModes& kept, Transaction& txn) {
  if (!dir.allocates_here() || dir.dir->rec.birth_bound <= dir.birth_next) return;
  // The next holder starts behind the indices that this node keeps (ReleasePolicy).
  if (kept.at(kMaxIndex) == LockMode::kNone && kept.at(dir.birth_next) != LockMode::kNone)
    for (const meta::FileRange& range : kept.ranges())
      if (range.first <= dir.birth_next) dir.birth_next = std::max(dir.birth_next, range.last + 1);
  dir.dir->rec.birth_bound = dir.birth_safe = dir.birth_next;
  txn.put_inode(*dir.dir);
}

std::uint32_t InodeAllocator::reserve_for_next_holder(FamilyState& dir, Transaction& txn) {
  if (!dir.allocates_here() || dir.birth_next + kGrantedIndices > kMaxIndex) return 0;
  dir.dir->rec.birth_bound = dir.birth_next + kGrantedIndices;
  txn.put_inode(*dir.dir);
  return dir.birth_next;
}

void InodeAllocator::note_released(const FamilyState& dir) {
  FamilyState* home = d_.cache.find_family(dir.dir->rec.birth_family);
  if (home && home != &dir) home->birth_next = home->birth_safe = 0;
}

Result<FamilyState*> InodeAllocator::new_family(Attempt& a, VolumeId volume, Transaction& txn) {
  const std::optional<Family> number = a.new_family(volume);
  if (!number) return Reason::kRetry;
  d_.locks.adopt(txn.step(), *number);
  FamilyState& fam = d_.cache.family(*number);
  fam.names_loaded = fam.entries_complete = fam.files_complete = true;
  fam.birth_next = 1;
  fam.birth_safe = 1 + kReservedIndices;
  return &fam;
}

Result<FamilyState*> InodeAllocator::allocation_family(Attempt& a, FamilyState& dir,
                                                       Transaction& txn) {
  meta::Inode& rec = dir.dir->rec;
  FamilyState* home = d_.cache.find_family(rec.birth_family);
  const std::uint32_t next = home && home->birth_next != 0 ? home->birth_next : rec.birth_bound;
  const std::uint32_t index = std::min(next, kMaxIndex);
  home = a.file(rec.birth_family, index, LockMode::kExclusive);
  if (!home) {  // the next files need the following indices
    a.need(rec.birth_family,
           {LockMode::kNone, FileModes::range(index, kMaxIndex, LockMode::kExclusive)});
    return Reason::kRetry;
  }
  if (home->birth_next == 0) home->birth_next = home->birth_safe = rec.birth_bound;
  if (home->files.contains(home->birth_next)) {
    d_.damage.report(d_.keys.inode(dir.dir->ino), "the next inode number is in use", dir.dir->ino);
    return Reason::kCorrupt;
  }
  if (home->birth_next > kMaxIndex) {
    ETCFS_TRY(home, new_family(a, rec.volume, txn));
    rec.birth_family = home->family;
    rec.birth_bound = home->birth_safe;
  }
  if (home->birth_next < home->birth_safe) return home;
  Transaction raise(d_.store);
  raise_limit(dir, *home, raise);
  raise.put_inode(*dir.dir);
  a.need_commit(raise.commit());
  return Reason::kRetry;
}

Ino InodeAllocator::next_ino(FamilyState& dir, FamilyState& home, Transaction& txn) {
  const std::uint32_t index = home.birth_next++;
  if (index + kReservedIndices / 2 >= dir.dir->rec.birth_bound &&
      dir.dir->rec.birth_bound <= kMaxIndex)
    raise_limit(dir, home, txn);
  return Ino(home.family, index);
}

void InodeAllocator::raise_limit(FamilyState& dir, FamilyState& home, Transaction& txn) {
  const std::uint32_t bound = std::min(home.birth_next + kReservedIndices, kMaxIndex + 1);
  dir.dir->rec.birth_bound = std::max(dir.dir->rec.birth_bound, bound);
  txn.step().on_commit = [this, owner = dir.family, family = home.family, bound] {
    FamilyState* parent = d_.cache.find_family(owner);
    FamilyState* fam = d_.cache.find_family(family);
    // A release may have lowered it meanwhile.
    if (fam && parent && parent->dir && parent->dir->rec.birth_bound >= bound)
      fam->birth_safe = std::max(fam->birth_safe, bound);
  };
}

}  // namespace etcfs::fs
