// ReleaseGate: takes from the kernel what a lock release ends, and closes the lock
// (docs/architecture/kernel-caches.md). It ensures that neither steady local I/O nor steady lock
// requests starve the other side. After the close, a READ restarts and a WRITE invalidates its own
// pages, so nothing new is cached.
#pragma once

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/kernel/cached_replies.h"
#include "fs/kernel/coherence.h"
#include "fs/kernel/inode_retainer.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/kernel/shared_files.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class ReleaseGate {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    cluster::LockService& locks;
    KernelCache& kernel;
    MetadataCache& cache;
    const OpenFileTable& opens;
    PendingIo& pending;
    PageInvalidator& pages;
    KernelCopies& copies;
    CachedReplies& cached;
    InodeRetainer& retainer;
    const SharedFiles& shared;
  };
  explicit ReleaseGate(const Deps& deps) : d_(deps) {}

  static void begin(FamilyState& fam) {
    fam.kernel.reads.passes_ = 0;
    fam.kernel.reads.revoking_ = true;
  }
  void end(FamilyState& fam) {
    fam.kernel.reads.passes_ = 0;
    fam.kernel.reads.revoking_ = false;
    wake();
  }
  // See KernelCoherence::revoke().
  void revoke(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty);
  void wake() { changed_.notify_all(); }  // at the end of a release, and after fencing

  // Whether a release would wait for a READ that starts now.
  bool admits_read(const FamilyState& fam, Ino ino, LockMode mode) const;
  static void note_read(FamilyState& fam) { fam.kernel.reads.replied_ = rt::now(); }
  static Time last_read(const FamilyState& fam) { return fam.kernel.reads.replied_; }
  // A reply sent now would require another invalidation pass. The first passes only delay requests,
  // because a pass may be blocked on their pages. After that, requests wait for the close, so that
  // steady local I/O cannot starve the other node. The caller's pin keeps the family alive.
  void hold_back(Ino file);
  // Blocks while the file is closed for a release, which writes it back.
  void wait_for_end(Ino file);

 private:
  void drain_reads(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty);
  void invalidate_files(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty);
  bool invalidate_copies(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty,
                         const std::vector<InodeState*>& files);
  void finish_files(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty);
  LeavingFiles leaving(const FamilyState& fam, const LockRelease& release) const;
  // Those whose copies in the kernel must go.
  std::vector<InodeState*> with_copies(const LeavingFiles& files) const;

  const Deps d_;
  rt::Condition changed_;
};

}  // namespace etcfs::fs
