// CacheEvictor: limits the number of cached inodes by releasing idle families, least recently used
// first. It also asks the kernel to forget their inodes. If that is not enough, it trims large
// families. It also releases the empty families of removed directories.
#pragma once

#include <map>
#include <vector>

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/load/family_trimmer.h"
#include "fs/load/metadata_loader.h"

namespace etcfs::fs {

class CacheEvictor {
 public:
  struct Deps {
    KernelCoherence& kernel;
    cluster::LockService& locks;
    Lifecycle& lifecycle;
    MetadataCache& cache;
    RetainedDirectories& retained;
    const MetadataLoader& loader;
    FamilyTrimmer& trimmer;
    std::size_t max_inodes;
  };
  explicit CacheEvictor(const Deps& deps) : d_(deps) {}

  // The background fiber.
  void run();

 private:
  // Without this delay, a directory above the limit could never be listed.
  static constexpr Nanos kMinIdle = 1s;

  static constexpr Nanos kReleaseTimeout = 5s;  // a family that is locked after it is in use

  struct Leaving {
    std::vector<Ino> inodes;
    Time until;
  };
  void prune_released();
  void release_removed();

  const Deps d_;
  std::map<Family, Leaving> leaving_;  // the families whose release was requested
};

}  // namespace etcfs::fs
