// Giving a family up (design sections 5 and 7). The order: zero timeouts; names expired or run out;
// the directory's attributes and listing; the files' attributes and pages, again while anything was
// answered in the meantime; close, atomically with that test; running operations end; dirty data
// goes out; then the lock service appends the release step with what others must know.
//
// After close no READ is answered (it starts again and waits for the lock), and a WRITE that was
// under way drops the pages it handed to the kernel before it is answered (Filesystem::write), so
// nothing can be cached behind the pass.
#include <algorithm>
#include <utility>

#include "base/log.h"
#include "fs/core/core.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

std::vector<meta::Mutation> Core::prepare_release(Family f, const LockModes& keep) {
  FamilyState* fam = this->cache.find_family(f);
  if (!fam) {
    d.locks.close(f, keep);
    return {};
  }
  const LockModes have = d.locks.usable(f);
  this->release_gate.begin(*fam, keep);
  const bool names_go = have.names != LockMode::kNone && keep.names == LockMode::kNone;
  const FileModes lost = FileModes::combine(have.files, keep.files, [](LockMode h, LockMode k) {
    return k < h ? LockMode::kExclusive : LockMode::kNone;
  });
  const bool files_lost = !lost.none();
  this->inherited.invalidate_family(f, files_lost);
  this->invalidator.wait_for_attributes(*fam);
  // Names given with a timeout before `closing` run out here; since then none was given.
  const Time dropped = rt::now();
  if (names_go) this->invalidator.invalidate_directory(*fam);
  if (files_lost) this->invalidator.wait_for_creates(*fam);
  if (files_lost) this->release_gate.drain_reads(*fam);
  do {
    // A rename may have moved entries here that the kernel still answers.
    while (names_go && fam->names_until > rt::now()) this->invalidator.expire_names(*fam);
    if (files_lost) this->file_revoker.invalidate(*fam, keep.files);
  } while (names_go && fam->names_until > rt::now());
  // From the end of the pass to here nothing blocks.
  this->release_gate.close(*fam, lost, keep);
  // Through a directory that has been open since before the kernel may have taken a new listing
  // meanwhile.
  if (names_go && fam->listed_at >= dropped) d.kernel.invalidate(Ino(f, 0), 0, 0);
  // The kernel discards an ACL whose reply is overtaken by this invalidation.
  if (names_go && fam->dir) this->copies.invalidate_acl(*fam->dir);
  if (files_lost) {
    this->file_revoker.finish(*fam, lost, keep.files);
  }
  Transaction txn(store);
  // A node that may be fenced leaves the record alone: the failed update would count as data loss.
  if (this->lease.valid() && have.names == LockMode::kExclusive &&
      keep.names != LockMode::kExclusive)
    InodeAllocator::return_unused(*fam, txn);
  std::vector<meta::Mutation> out = txn.take_mutations();
  if (files_lost) this->open_refs.publish(f, lost, keep.files, out);
  advisory.publish(f, have.files, keep.files, out);
  return out;
}

void Core::on_released(Family f, const LockModes& keep) {
  FamilyState* fam = this->cache.find_family(f);
  if (!fam) return;
  if (keep.names == LockMode::kNone) {
    if (fam->dir) {
      this->hints.note_released(f, fam->allocates_here() ? fam->birth_next : kMaxIndex);
      this->removed.note_unlocked(fam->dir->ino, fam->dir->rec);
      this->allocator.note_released(*fam);
    }
    this->loader.retain_entries(*fam);
    this->cache.drop_names(*fam);
  }
  if (!fam->closed.none() || keep.files.none()) {
    this->file_revoker.forget(*fam, keep.files);
  }
  this->release_gate.end(*fam);
  this->prefetcher.note_dropped(*fam);
  if (keep.none()) this->cache.drop_family(f);
}

}  // namespace etcfs::fs
