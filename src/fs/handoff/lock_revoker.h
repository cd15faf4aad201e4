// LockRevoker: removes everything that depends on a lock before it is released (I6).
//
// The kernel's caches go first, then the dirty data is stored, and the next holder gets the open
// references and advisory locks (docs/architecture/kernel-caches.md).
#pragma once

#include <vector>

#include "cluster/lock_service.h"
#include "fs/advisory/advisory.h"
#include "fs/cache/metadata_cache.h"
#include "fs/handoff/file_revoker.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifetime/inode_allocator.h"
#include "fs/load/family_trimmer.h"
#include "fs/load/metadata_loader.h"
#include "fs/open/open_references.h"
#include "fs/store/transaction.h"

namespace etcfs::fs {

class LockRevoker {
 public:
  struct Deps {
    KernelCoherence& kernel;
    cluster::LockService& locks;
    const RecordStore& store;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    OpenReferences& open_refs;
    MetadataLoader& loader;
    Advisory& advisory;
    FileRevoker& file_revoker;
    FamilyTrimmer& trimmer;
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
