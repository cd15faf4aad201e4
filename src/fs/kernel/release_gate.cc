#include "fs/kernel/release_gate.h"

#include <algorithm>
#include <utility>

#include "fs/file/file_io.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {

// Time for a reader to wake up and copy the pages of a READ before they are invalidated.
constexpr Nanos kReaderWakeUp = 2ms;
constexpr Nanos kReadersTurn = 100ms;
// Invalidation passes during which READ and WRITE are still served.
constexpr unsigned kOpenPasses = 2;

}  // namespace

void ReleaseGate::revoke(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty) {
  const Ino directory(fam.family, 0);
  const bool names_lost = release.loses_names(), files_lost = !release.lowered.none();
  const auto has_names = [&] { return names_lost && CachedReplies::names_until(fam) > rt::now(); };
  d_.cached.wait_for_attributes(fam);
  const Time invalidated_at = rt::now();
  if (names_lost) {
    d_.cached.expire_names(fam);
    d_.kernel.invalidate(directory, 0, 0);
  }
  if (files_lost) CachedReplies::wait_for_creates(fam);
  if (files_lost) drain_reads(fam, release, dirty);
  do {
    // A rename may have moved cached entries into this directory.
    while (has_names()) d_.cached.expire_names(fam);
    if (files_lost) invalidate_files(fam, release, dirty);
  } while (has_names());
  // Nothing may block between the last invalidation pass and the close.
  d_.locks.close(fam.family);
  wake();
  // A handle that was already open may have cached a new listing meanwhile.
  if (names_lost && fam.history.listed_at() >= invalidated_at)
    d_.kernel.invalidate(directory, 0, 0);
  // The kernel discards an ACL whose reply is overtaken by this invalidation.
  if (names_lost && fam.dir()) d_.copies.invalidate_acl(*fam.dir());
  if (files_lost) finish_files(fam, release, dirty);
}

// Lets the READs that started before this release finish. If they restarted instead, a READ that
// takes longer than another node needs to request the lock would never complete. A reader that
// keeps the device busy gets a turn, because the invalidation discards its readahead.
void ReleaseGate::drain_reads(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty) {
  const auto in_flight = [&](const auto& file) {
    const auto& [ino, reads] = file;
    if (ino.family() != fam.family) return false;
    const LockMode kept = release.keep.files.at(ino.index());
    return std::ranges::any_of(reads,
                               [kept](const PendingRequest& r) { return r.admitted > kept; });
  };
  const auto drained = [&] {
    return std::ranges::none_of(d_.pending.all(PendingIo::kRead), in_flight);
  };
  // The READs of the family's other files would delay every loan.
  if (release.single_files && drained() && with_copies(leaving(fam, release)).empty()) return;
  ReadMarks& marks = fam.kernel.reads;
  marks.admit_until_ = rt::now() + kReadersTurn;
  for (;;) {
    while (!d_.pending.wait_until(rt::now() + kDevicePatience, drained)) dirty.note_stall(fam);
    if (marks.replied_ + kReaderWakeUp <= rt::now()) break;
    rt::sleep_until(marks.replied_ + kReaderWakeUp);
    if (drained()) break;
  }
  marks.admit_until_ = {};
}

// Invalidates and writes back until no reply has cached anything new. It does not block after that
// final check, which includes the files that were created or opened meanwhile.
void ReleaseGate::invalidate_files(FamilyState& fam, const LockRelease& release,
                                   DirtyFiles& dirty) {
  for (fam.kernel.reads.passes_ = 0;; fam.kernel.reads.passes_++) {
    const LeavingFiles files = leaving(fam, release);
    if (!invalidate_copies(fam, release, dirty, with_copies(files))) continue;
    dirty.write_back(fam, release, files);
    d_.copies.wait_until_idle();
    if (with_copies(leaving(fam, release)).empty()) return;
  }
}

// The writeback of a mapped page may wait for a stalled device. Returns false if files have been
// withheld for that reason, which leaves the copies of all.
bool ReleaseGate::invalidate_copies(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty,
                                    const std::vector<InodeState*>& files) {
  if (files.empty()) return true;
  std::vector<Ino> inodes;
  for (InodeState* file : files) {
    KernelCopies::take_copies(*file);
    inodes.push_back(file->ino);
  }
  std::sort(inodes.begin(), inodes.end());
  const FileModes withheld = release.withheld;
  const Time stalled_at = rt::now() + kDevicePatience;
  const auto narrowed = [&] {
    if (rt::now() >= stalled_at) dirty.note_stall(fam);
    return release.withheld != withheld;
  };
  if (d_.pages.invalidate(inodes, std::ref(narrowed))) return true;
  for (InodeState* file : files) d_.copies.note_pages(*file);
  return false;
}

void ReleaseGate::finish_files(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty) {
  const LeavingFiles files = leaving(fam, release);
  std::vector<Ino> unlocked;
  for (const InodeRef& file : files.released) {
    d_.copies.invalidate_acl(*file);
    if (!release.single_files || !d_.cache.forwarding().is_registered(file->ino))
      unlocked.push_back(file->ino);
  }
  // Loans are frequent, and an eviction costs a switch to another thread.
  if (release.single_files)
    std::erase_if(unlocked, [this](Ino ino) { return !d_.retainer.may_use(ino); });
  d_.retainer.protect_unlocked(std::move(unlocked));
  const std::vector<Ino> lost = dirty.finish(fam, release, files);
  if (!lost.empty()) d_.pages.invalidate(lost);
  for (const Ino ino : d_.opens.in_family(fam.family))
    if (!ino.is_directory() && release.lowers(ino) && d_.opens.open_by_user(ino))
      d_.kernel.break_leases(ino, /*writes=*/release.keep.files.at(ino.index()) == LockMode::kNone);
}

LeavingFiles ReleaseGate::leaving(const FamilyState& fam, const LockRelease& release) const {
  LeavingFiles out;
  const FileModes& had = release.closed ? release.held.files : d_.locks.usable(fam.family).files;
  for (const InodeRef& inode : fam.files.concerned_by(release)) {
    const std::uint32_t index = inode->ino.index();
    const LockMode stays = release.keep.files.at(index);
    if (stays == LockMode::kNone)
      out.released.push_back(inode);
    else if (stays < had.at(index))
      out.downgraded.push_back(inode);
  }
  return out;
}

std::vector<InodeState*> ReleaseGate::with_copies(const LeavingFiles& files) const {
  std::vector<InodeState*> out;
  for (const InodeRef& file : files.released)
    if (KernelCopies::has_copies(*file)) out.push_back(file.get());
  for (const InodeRef& file : files.downgraded)  // only mappings can have dirty pages
    if ((d_.opens.may_be_mapped_writable(file->ino) ||
         d_.shared.expects_mappable_open(file->ino)) &&
        KernelCopies::has_copies(*file))
      out.push_back(file.get());
  return out;
}

bool ReleaseGate::admits_read(const FamilyState& fam, Ino ino, LockMode mode) const {
  const LockRelease* release = d_.locks.release_of(fam.family);
  return !release || !fam.kernel.reads.revoking_ || rt::now() < fam.kernel.reads.admit_until_ ||
         meta::covers(release->keep.files.at(ino.index()), mode);
}

void ReleaseGate::hold_back(Ino file) {
  const LockRelease* release = d_.locks.release_of(file.family());
  if (!release || meta::covers(release->keep.files.at(file.index()), d_.cache.file_lock(file)))
    return;
  if (!d_.cache.family(file.family()).kernel.reads.revoking_) return;
  const unsigned& passes = d_.cache.family(file.family()).kernel.reads.passes_;
  const rt::WaitScope wait_scope(rt::WaitCause::kLock);
  rt::sleep_for(std::chrono::milliseconds(1 + std::min(passes, kOpenPasses)));
  changed_.wait([&] {
    const LockRelease* current = d_.locks.release_of(file.family());
    return !current || passes < kOpenPasses || current->closed || d_.stream.fenced();
  });
}

void ReleaseGate::wait_for_end(Ino file) {
  changed_.wait([&] {
    const LockRelease* release = d_.locks.release_of(file.family());
    return !release || !release->closed || !release->lowers(file) || d_.stream.fenced();
  });
}

}  // namespace etcfs::fs
