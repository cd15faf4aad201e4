// MountStatus: usage figures and diagnostics, which are available without locks or a lease.
#pragma once

#include <cstdint>
#include <string>

#include "block/space.h"
#include "cluster/etcd_care.h"
#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/mount/inode_counter.h"
#include "fs/rejoin/ended_epoch.h"

namespace etcfs::fs {

class MountStatus {
 public:
  struct Deps {
    KernelCoherence& kernel;
    block::Space& space;
    cluster::EtcdCare* etcd;  // may be null
    FileIo& io;
    InodeCounter& inode_counter;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    const DiscardedFiles& discarded;
  };
  explicit MountStatus(const Deps& deps) : d_(deps) {}

  Result<StatFs> statfs();
  MountSummary summary() const;
  void publish_metrics() const;
  std::string cached_path(Ino ino) const;
  std::map<Ino, EndedEpoch::Place> places_of(const std::vector<Ino>& sorted) const;

 private:
  std::uint64_t estimated_inodes() const;
  StatFs usage_of(const block::SpaceTotals& totals) const;

  const Deps d_;
};

}  // namespace etcfs::fs
