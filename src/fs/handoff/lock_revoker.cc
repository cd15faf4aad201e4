#include "fs/handoff/lock_revoker.h"

namespace etcfs::fs {

std::vector<meta::Mutation> LockRevoker::prepare_release(Family f, const LockRelease& release) {
  FamilyState* fam = d_.cache.find_family(f);
  if (!fam) {
    d_.locks.close(f);
    return {};
  }
  d_.trimmer.before_release(*fam, release);
  d_.kernel.revoke(*fam, release, d_.file_revoker);
  return release_records(*fam, release);
}

cluster::GrantAnnotation LockRevoker::annotate_grant(Family f, LockMode mode, std::size_t waiters) {
  FamilyState* fam = d_.cache.find_family(f);
  if (!fam || !fam->dir() || !d_.lease.valid()) return {};
  meta::GrantNote note;
  Transaction txn(d_.store);
  if (mode == LockMode::kExclusive)
    note.first_reserved = InodeAllocator::reserve_for_next_holder(*fam, txn);
  if (d_.loader.is_large(*fam)) note.history = fam->names.finish_turn(waiters + 1);
  return {meta::encode(note), txn.take_mutations()};
}

void LockRevoker::on_released(Family f, const LockRelease& release) {
  FamilyState* fam = d_.cache.find_family(f);
  if (!fam) return;
  if (release.drops_files()) d_.file_revoker.forget(*fam, release);
  d_.kernel.note_released(*fam, release);
  d_.loader.unload(*fam, release);
}

std::vector<meta::Mutation> LockRevoker::release_records(FamilyState& fam,
                                                         const LockRelease& release) {
  const LockModes &have = release.held, &keep = release.keep;
  const FileModes& lost = release.lowered;
  Transaction txn(d_.store);
  // A node that may be fenced leaves the record alone: the failed update would count as data loss.
  if (d_.lease.valid() && have.names == LockMode::kExclusive && keep.names != LockMode::kExclusive)
    InodeAllocator::return_unused(fam, keep.files, txn);
  std::vector<meta::Mutation> records = txn.take_mutations();
  if (!lost.none()) d_.open_refs.publish(fam.family, lost, keep.files, records);
  d_.advisory.publish(fam.family, release, records);
  return records;
}

}  // namespace etcfs::fs
