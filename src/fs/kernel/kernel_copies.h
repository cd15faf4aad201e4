// KernelCopies: tracks what the kernel caches without a timeout: pages, ACLs and listings. It
// journals them for a restarted process, and invalidates all of them when the node is suspended.
#pragma once

#include <map>
#include <vector>

#include "base/memory_file.h"
#include "fs/cache/kernel_cache.h"
#include "fs/cache/metadata_cache.h"
#include "fs/kernel/page_invalidator.h"
#include "fs/kernel/pending_io.h"
#include "fs/kernel/size_refresher.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"

namespace etcfs::fs {

class KernelCopies {
 public:
  struct Deps {
    KernelCache& kernel;
    MemoryFile* memory;  // may be null
    Lifecycle& lifecycle;
    LeaseMonitor& lease;
    MetadataCache& cache;
    PendingIo& pending;
    PageInvalidator& pages;
    SizeRefresher& sizes;
  };
  explicit KernelCopies(const Deps& deps) : d_(deps) {}

  // The reply in preparation lets the kernel cache pages or an ACL of the inode.
  void note_pages(InodeState& inode);
  void note_acl(InodeState& inode);
  void invalidate_acl(InodeState& inode);
  // See KernelCache::break_leases().
  void break_leases(Ino file, bool writes) { d_.kernel.break_leases(file, writes); }

  // Inodes of which the kernel may have copies from a previous process.
  void note_inherited(Ino ino);
  void forget_inherited(Ino ino) { inherited_.erase(ino); }
  bool is_inherited(Ino ino) const { return inherited_.contains(ino); }
  // Both are sorted.
  std::vector<Ino> inherited() const;
  std::vector<Ino> inherited(Family f) const;

  // Blocks until the kernel has no copies, or the suspension has ended.
  void invalidate_all();
  // invalidate_all() clears the kernel_* flags first, so they are reliable only after this wait.
  void wait_until_idle();
  // After fencing: invalidate_all(), and a wait for the invalidations of other fibers.
  void abandon();
  // For a change that the kernel believes to have failed.
  void invalidate_in_background(Ino ino);

 private:
  void journal(InodeState& inode);

  const Deps d_;
  std::map<Ino, Kept> inherited_;
  std::size_t running_ = 0;  // calls of invalidate_all()
};

}  // namespace etcfs::fs
