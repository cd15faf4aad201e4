#include "fs/handoff/lock_revoker.h"

namespace etcfs::fs {

std::vector<meta::Mutation> LockRevoker::prepare_release(Family f, const LockRelease& release) {
  FamilyState* fam = d_.cache.find_family(f);
  if (!fam) {
    d_.locks.close(f);
    return {};
  }
  fam->passes = 0;
  const bool names_lost = release.loses_names(), files_lost = !release.lowered.none();
  d_.inherited.invalidate_family(f, files_lost);
  d_.invalidator.wait_for_attributes(*fam);
  const Time invalidated_at = rt::now();
  if (names_lost) d_.invalidator.invalidate_directory(*fam);
  if (files_lost) d_.invalidator.wait_for_creates(*fam);
  if (files_lost) d_.release_gate.drain_reads(*fam, release);
  do {
    // A rename may have moved cached entries into this directory.
    while (names_lost && fam->names_until > rt::now()) d_.invalidator.expire_names(*fam);
    if (files_lost) d_.file_revoker.invalidate(*fam, release);
  } while (names_lost && fam->names_until > rt::now());
  // Nothing may block between the last invalidation pass and the close.
  d_.release_gate.close(f);
  // A handle that was already open may have cached a new listing meanwhile.
  if (names_lost && fam->history.listed_at() >= invalidated_at)
    d_.kernel.invalidate(Ino(f, 0), 0, 0);
  // The kernel discards an ACL whose reply is overtaken by this invalidation.
  if (names_lost && fam->dir()) d_.copies.invalidate_acl(*fam->dir());
  if (files_lost) d_.file_revoker.finish(*fam, release);
  return release_records(*fam, release);
}

cluster::GrantAnnotation LockRevoker::annotate_grant(Family f, LockMode mode, std::size_t waiters) {
  FamilyState* fam = d_.cache.find_family(f);
  if (!fam || !fam->dir() || !d_.lease.valid()) return {};
  meta::GrantNote note;
  Transaction txn(d_.store);
  if (mode == LockMode::kExclusive)
    note.first_reserved = InodeAllocator::reserve_for_next_holder(*fam, txn);
  if (d_.retained.is_large(*fam)) note.history = fam->names.finish_turn(waiters + 1);
  return {meta::encode(note), txn.take_mutations()};
}

void LockRevoker::on_released(Family f, const LockRelease& release) {
  FamilyState* fam = d_.cache.find_family(f);
  if (!fam) return;
  const LockModes& keep = release.keep;
  if (keep.names == LockMode::kNone) {
    if (fam->dir()) {
      d_.hints.note_released(f, fam->allocates_here() ? fam->numbers.next() : kMaxIndex);
      d_.removed.note_unlocked(fam->dir()->ino, fam->dir()->rec);
      d_.allocator.note_released(*fam);
    }
    d_.retained.retain(*fam);
    d_.cache.drop_names(*fam);
  }
  if (!release.lowered.none() || keep.files.none()) d_.file_revoker.forget(*fam, keep.files);
  d_.release_gate.wake();
  d_.prefetcher.note_dropped(*fam);
  if (keep.none()) d_.cache.drop_family(f);
}

std::vector<meta::Mutation> LockRevoker::release_records(FamilyState& fam,
                                                         const LockRelease& release) {
  const LockModes &have = release.held, &keep = release.keep;
  const FileModes& lost = release.lowered;
  Transaction txn(d_.store);
  // A node that may be fenced leaves the record alone: the failed update would count as data loss.
  if (d_.lease.valid() && have.names == LockMode::kExclusive && keep.names != LockMode::kExclusive)
    InodeAllocator::return_unused(fam, keep.files, txn);
  if (!lost.none()) d_.open_refs.publish(fam.family, lost, keep.files, txn.step().mutations);
  d_.advisory.publish(fam.family, have.files, keep.files, txn.step().mutations);
  return txn.take_mutations();
}

}  // namespace etcfs::fs
