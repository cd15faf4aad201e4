#include "fs/load/cache_evictor.h"

#include <algorithm>
#include <utility>

namespace etcfs::fs {

void CacheEvictor::prune_released() {
  std::vector<Ino> released;
  std::erase_if(leaving_, [&, now = rt::now()](const auto& item) {
    const auto& [family, leaving] = item;
    if (!d_.locks.usable(family).none()) return now >= leaving.until;
    released.insert(released.end(), leaving.inodes.begin(), leaving.inodes.end());
    return true;
  });
  if (!released.empty()) d_.kernel.prune(std::move(released));
}

// A family whose files have moved to other directories keeps its lock, and so their pages.
void CacheEvictor::release_removed() {
  std::vector<Family> unused;
  std::erase_if(d_.cache.without_directory(), [&, now = rt::now()](Family family) {
    const FamilyState* fam = d_.cache.find_family(family);
    if (fam && (fam->pins.any() || now < fam->history.last_used() + kMinIdle)) return false;
    if (fam && fam->files.all().empty()) unused.push_back(family);
    return true;
  });
  d_.locks.release_idle(unused);
}

void CacheEvictor::run() {
  while (!d_.lifecycle.stopping()) {
    d_.lifecycle.wait_for_wakeup(200ms);
    prune_released();
    release_removed();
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
    for (auto& [when, fam] : idle) {
      if (excess == 0) break;
      victims.push_back(fam->family);
      std::vector<Ino> inodes;
      if (!d_.cache.has_many_files(*fam))  // or else its release evicts them
        for (const auto& [index, inode] : fam->files.all()) inodes.push_back(inode->ino);
      if (fam->dir()) inodes.push_back(fam->dir()->ino);
      leaving_[fam->family] = {std::move(inodes), rt::now() + kReleaseTimeout};
      excess -= std::min(excess, fam->files.all().size() + 1);
    }
    d_.locks.release_idle(victims);
    if (excess > 0)
      d_.trimmer.limit_files(d_.cache.inode_count() - std::min(excess, d_.cache.inode_count()));
    rt::sleep_for(100ms);
  }
}

}  // namespace etcfs::fs
