// ReleaseGate: the phases of a lock release, as READ, WRITE and FSYNC see them. It ensures that
// neither steady local I/O nor steady lock requests starve the other side.
#pragma once

#include <algorithm>
#include <cstdint>

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/kernel/pending_io.h"
#include "meta/commit_stream.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

class ReleaseGate {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    cluster::LockService& locks;
    MetadataCache& cache;
    PendingIo& pending;
  };
  explicit ReleaseGate(const Deps& deps) : d_(deps) {}

  // Lets the READs that started before this release finish. If they restarted instead, a READ that
  // takes longer than another node needs to request the lock would never complete. A reader that
  // keeps the device busy gets a turn, because the invalidation discards its readahead.
  void drain_reads(FamilyState& fam, const LockRelease& release);
  // From here on, no operation starts under the locks that the release ends.
  void close(Family family) {
    d_.locks.close(family);
    wake();
  }
  void wake() { changed_.notify_all(); }  // at the end of a release, and after fencing

  // Whether a release would wait for a READ that starts now.
  bool admits_read(const FamilyState& fam, Ino ino, LockMode mode) const {
    const LockRelease* release = d_.locks.release_of(fam.family);
    return !release || rt::now() < fam.admits_reads_until ||
           meta::covers(release->keep.files.at(ino.index()), mode);
  }
  // A reply sent now would require another invalidation pass. The first passes only delay requests,
  // because a pass may be blocked on their pages. After that, requests wait for the close, so that
  // steady local I/O cannot starve the other node. The caller's pin keeps the family alive.
  void hold_back(const InodeState& inode);
  // Blocks while the file is closed for a release, which writes it back.
  void wait_for_end(Ino ino) {
    changed_.wait([&] {
      const LockRelease* release = d_.locks.release_of(ino.family());
      return !release || !release->closed || !release->lowers(ino) || d_.stream.fenced();
    });
  }

 private:
  // Time for a reader to wake up and copy the pages of a READ before they are invalidated.
  static constexpr Nanos kReaderWakeUp = 2ms;
  static constexpr Nanos kReadersTurn = 100ms;
  // Invalidation passes during which READ and WRITE are still served.
  static constexpr unsigned kOpenPasses = 2;

  const Deps d_;
  rt::Condition changed_;
};

inline void ReleaseGate::drain_reads(FamilyState& fam, const LockRelease& release) {
  const auto in_flight = [&](const auto& file) {
    const auto& [ino, reads] = file;
    if (ino.family() != fam.family) return false;
    const LockMode kept = release.keep.files.at(ino.index());
    return std::any_of(reads.begin(), reads.end(),
                       [kept](const PendingRequest& r) { return r.admitted > kept; });
  };
  const auto drained = [&] {
    const PendingIo::ByFile& reads = d_.pending.all(PendingIo::kRead);
    return std::none_of(reads.begin(), reads.end(), in_flight);
  };
  fam.admits_reads_until = rt::now() + kReadersTurn;
  for (;;) {
    d_.pending.wait(drained);
    if (fam.read_replied + kReaderWakeUp <= rt::now()) break;
    rt::sleep_until(fam.read_replied + kReaderWakeUp);
    if (drained()) break;
  }
  fam.admits_reads_until = {};
}

inline void ReleaseGate::hold_back(const InodeState& inode) {
  const Family family = inode.ino.family();
  const LockRelease* release = d_.locks.release_of(family);
  if (!release ||
      meta::covers(release->keep.files.at(inode.ino.index()), d_.cache.file_lock(inode.ino)))
    return;
  const FamilyState* fam = d_.cache.find_family(family);
  const rt::WaitScope wait_scope(rt::WaitCause::kLock);
  rt::sleep_for(std::chrono::milliseconds(1 + std::min(fam->passes, kOpenPasses)));
  changed_.wait([&] {
    const LockRelease* current = d_.locks.release_of(family);
    return !current || fam->passes < kOpenPasses || current->closed || d_.stream.fenced();
  });
}

}  // namespace etcfs::fs
