// CacheEvictor: limits the number of cached inodes by releasing idle families, least recently used
// first. It also asks the kernel to forget their inodes. If that is not enough, it trims large
// families.
#pragma once

#include <algorithm>
#include <utility>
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

  const Deps d_;
};

inline void CacheEvictor::run() {
  while (!d_.lifecycle.stopping()) {
    d_.lifecycle.wait_for_wakeup(200ms);
    d_.retained.expire();
    while (d_.retained.free_some()) rt::yield_to_all();
    if (!d_.lifecycle.stopping()) d_.trimmer.limit_names();
    if (d_.lifecycle.stopping() || d_.cache.inode_count() <= d_.max_inodes) continue;
    std::vector<std::pair<Time, FamilyState*>> idle;
    const Time cutoff = rt::now() - kMinIdle;
    for (auto& [f, fam] : d_.cache.families())
      if (!fam->pins.any() && !d_.cache.is_releasing(fam->family) &&
          fam->history.last_used() < cutoff && !d_.loader.is_loading(f))
        idle.emplace_back(fam->history.last_used(), fam.get());
    std::ranges::sort(idle, {}, [](const auto& i) { return std::pair(i.first, i.second->family); });
    std::size_t excess = d_.cache.inode_count() - d_.max_inodes * 9 / 10;
    std::vector<Family> victims;
    std::vector<Ino> inodes;
    for (auto& [when, fam] : idle) {
      if (excess == 0) break;
      victims.push_back(fam->family);
      if (!d_.cache.has_many_files(*fam))  // or else its release evicts them
        for (const auto& [index, inode] : fam->files.all()) inodes.push_back(inode->ino);
      if (fam->dir()) inodes.push_back(fam->dir()->ino);
      excess -= std::min(excess, fam->files.all().size() + 1);
    }
    d_.locks.release_idle(victims);
    if (excess > 0)
      d_.trimmer.limit_files(d_.cache.inode_count() - std::min(excess, d_.cache.inode_count()));
    rt::sleep_for(100ms);
    // A family that is locked now is in use.
    std::erase_if(inodes, [this](Ino ino) { return !d_.locks.usable(ino.family()).none(); });
    d_.kernel.prune(std::move(inodes));
  }
}

}  // namespace etcfs::fs
