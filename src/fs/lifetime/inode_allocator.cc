#include "fs/lifetime/inode_allocator.h"

#include <sys/stat.h>

#include <algorithm>
#include <climits>
#include <memory>
#include <optional>
#include <utility>

#include "fs/permissions/permissions.h"

namespace etcfs::fs {
namespace {

constexpr std::uint32_t kMaxSubdirectories = 0xfffffff0;
constexpr std::uint32_t kReservedIndices = 8192, kGrantedIndices = 1024;
constexpr std::uint32_t kFirstLimit = 1 + kReservedIndices;  // of a new family

}  // namespace

Result<void> NewInode::check() const {
  if (mode > (S_IFMT | 07777)) return Reason::kInvalid;
  if (S_ISLNK(mode)) {
    if (symlink.empty()) return Reason::kNotFound;
    return symlink.size() < PATH_MAX ? Result<void>{} : Reason::kNameTooLong;
  }
  const bool known = S_ISREG(mode) || S_ISDIR(mode) || S_ISFIFO(mode) || S_ISSOCK(mode) ||
                     S_ISCHR(mode) || S_ISBLK(mode);
  return known && symlink.empty() ? Result<void>{} : Reason::kInvalid;
}

Result<InodeRef> InodeAllocator::create(Attempt& a, const Identity& caller, FamilyState& dir,
                                        const NewInode& what, Transaction& txn) {
  if (d_.limits.full()) return Reason::kMetadataFull;
  const bool is_dir = S_ISDIR(what.mode);
  InodeState& parent = *dir.dir();
  if (is_dir && parent.rec().nlink >= kMaxSubdirectories) return Reason::kTooManyLinks;
  if (permissions::is_immutable(parent.rec())) return Reason::kPermission;
  ETCFS_TRY(meta::Inode initial, permissions::new_inode(caller, parent.rec(), what.mode));
  const VolumeId volume = initial.volume = parent.rec().volume;
  initial.symlink = what.symlink;
  ETCFS_CHECK(a.require_quota(QuotaScope::of(initial),
                              meta::inode_usage(initial) + Amount{.metadata = what.entry_usage},
                              meta::owned_metadata(initial)));
  ETCFS_TRY(FamilyState* const home,
            is_dir ? new_family(a, volume, txn) : allocation_family(a, dir, txn));

  const Ino ino = is_dir ? Ino(home->family, 0) : next_ino(dir, *home, txn);
  auto inode = std::make_shared<InodeState>(ino, std::move(initial), InodeState::Origin::kCreated);
  meta::Inode& rec = txn.edit(*inode);
  rec.nlink = is_dir ? 2 : 1;
  rec.atime = rec.mtime = rec.ctime = rec.btime = wall_now();
  rec.rdev = what.rdev;
  if (is_dir) {
    rec.parent = parent.ino;
    rec.birth_family = home->family;
    rec.birth_bound = kFirstLimit;
    rec.next_cookie = meta::kFirstCookie;
    home->history.note_used();
  }
  d_.cache.insert(*home, inode);
  return inode;
}

void InodeAllocator::return_unused(FamilyState& dir, const FileModes& kept, Transaction& txn) {
  std::uint32_t next = dir.numbers.next();
  if (!dir.allocates_here() || dir.dir()->rec().birth_bound <= next) return;
  // The next holder starts behind the indices that this node keeps (ReleasePolicy).
  if (kept.at(kMaxIndex) == LockMode::kNone && kept.at(next) != LockMode::kNone)
    for (const meta::FileRange& range : kept.ranges())
      if (range.first <= next) next = std::max(next, range.last + 1);
  dir.numbers.resume_at(next);
  txn.edit(*dir.dir()).birth_bound = next;
}

std::uint32_t InodeAllocator::reserve_for_next_holder(FamilyState& dir, Transaction& txn) {
  if (!dir.allocates_here() || dir.numbers.next() + kGrantedIndices > kMaxIndex) return 0;
  txn.edit(*dir.dir()).birth_bound = dir.numbers.next() + kGrantedIndices;
  return dir.numbers.next();
}

Result<FamilyState*> InodeAllocator::new_family(Attempt& a, VolumeId volume, Transaction& txn) {
  const std::optional<Family> number = a.new_family(volume);
  if (!number) return Reason::kRetry;
  d_.locks.adopt(txn.step(), *number);
  FamilyState& fam = d_.cache.family(*number);
  fam.names.begin_tenure({}, {});
  fam.names.set_complete();
  fam.files.extend(/*complete=*/true);
  fam.numbers.resume_at(1);
  fam.numbers.raise_limit(kFirstLimit);
  return &fam;
}

Result<FamilyState*> InodeAllocator::allocation_family(Attempt& a, FamilyState& dir,
                                                       Transaction& txn) {
  const meta::Inode& rec = dir.dir()->rec();
  FamilyState* home = d_.cache.find_family(rec.birth_family);
  const std::uint32_t next = home && home->numbers.known() ? home->numbers.next() : rec.birth_bound;
  const std::uint32_t index = std::min(next, kMaxIndex);
  home = a.file(rec.birth_family, index, LockMode::kExclusive);
  if (!home) {  // the next files need the following indices
    a.need(rec.birth_family,
           {LockMode::kNone, FileModes::range(index, kMaxIndex, LockMode::kExclusive)});
    return Reason::kRetry;
  }
  if (!home->numbers.known()) home->numbers.resume_at(rec.birth_bound);
  if (home->files.find(home->numbers.next())) {
    d_.damage.report(d_.keys.inode(dir.dir()->ino), "the next inode number is in use",
                     dir.dir()->ino);
    return Reason::kCorrupt;
  }
  if (home->numbers.next() > kMaxIndex) {
    ETCFS_TRY(home, new_family(a, rec.volume, txn));
    meta::Inode& moved = txn.edit(*dir.dir());
    moved.birth_family = home->family;
    moved.birth_bound = kFirstLimit;
  }
  if (home->numbers.available()) return home;
  Transaction raise(d_.store);
  raise_limit(dir, *home, raise);
  a.need_commit(raise.commit());
  return Reason::kRetry;
}

Ino InodeAllocator::next_ino(FamilyState& dir, FamilyState& home, Transaction& txn) {
  const std::uint32_t index = home.numbers.take();
  if (index + kReservedIndices / 2 >= dir.dir()->rec().birth_bound &&
      dir.dir()->rec().birth_bound <= kMaxIndex)
    raise_limit(dir, home, txn);
  return Ino(home.family, index);
}

void InodeAllocator::raise_limit(FamilyState& dir, FamilyState& home, Transaction& txn) {
  const std::uint32_t bound = std::min(home.numbers.next() + kReservedIndices, kMaxIndex + 1);
  meta::Inode& rec = txn.edit(*dir.dir());
  rec.birth_bound = std::max(rec.birth_bound, bound);
  txn.on_commit([this, owner = dir.family, family = home.family, bound] {
    FamilyState* parent = d_.cache.find_family(owner);
    FamilyState* fam = d_.cache.find_family(family);
    // A release may have lowered it meanwhile.
    if (fam && parent && parent->dir() && parent->dir()->rec().birth_bound >= bound)
      fam->numbers.raise_limit(bound);
  });
}

}  // namespace etcfs::fs
