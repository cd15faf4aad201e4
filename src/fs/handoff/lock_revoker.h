// LockRevoker: removes everything that depends on a lock before it is released (I6).
//
// It stops cacheable replies, expires entries, invalidates attributes and pages, closes the gate,
// waits for running operations and writes dirty data back (docs/architecture/kernel-caches.md).
// After the close, a READ restarts and a WRITE invalidates its own pages, so nothing new is cached.
#pragma once

#include <vector>

#include "cluster/lock_service.h"
#include "fs/advisory/advisory.h"
#include "fs/cache/contention_hints.h"
#include "fs/cache/kernel_cache.h"
#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/handoff/file_revoker.h"
#include "fs/handoff/inherited_copies.h"
#include "fs/handoff/release_gate.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/kernel/reply_invalidator.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifetime/inode_allocator.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/load/retained_directories.h"
#include "fs/open/open_references.h"
#include "fs/store/transaction.h"

namespace etcfs::fs {

class LockRevoker {
 public:
  struct Deps {
    cluster::LockService& locks;
    KernelCache& kernel;
    const RecordStore& store;
    const LeaseMonitor& lease;
    RemovedInodes& removed;
    ContentionHints& hints;
    MetadataCache& cache;
    OpenReferences& open_refs;
    KernelCopies& copies;
    ReplyInvalidator& invalidator;
    RetainedDirectories& retained;
    DirectoryPrefetcher& prefetcher;
    Advisory& advisory;
    ReleaseGate& release_gate;
    FileRevoker& file_revoker;
    InheritedCopies& inherited;
    InodeAllocator& allocator;
  };
  explicit LockRevoker(const Deps& deps) : d_(deps) {}

  // See cluster::LockClient.
  std::vector<meta::Mutation> prepare_release(Family f, const LockRelease& release);
  cluster::GrantAnnotation annotate_grant(Family f, LockMode mode, std::size_t waiters);
  void on_released(Family f, const LockRelease& release);

 private:
  // What the next holder must find in etcd.
  std::vector<meta::Mutation> release_records(FamilyState& fam, const LockRelease& release);

  const Deps d_;
};

}  // namespace etcfs::fs
