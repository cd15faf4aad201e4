// DirectoryPrefetcher: locks and loads the subdirectories of a listed directory in the background,
// so that find, du and ls -R find them cached. It takes only locks that are free.
#pragma once

#include <cstdint>
#include <vector>

#include "cluster/lock_service.h"
#include "cluster/membership.h"
#include "fs/cache/metadata_cache.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/load/subdirectory_queue.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class DirectoryPrefetcher {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    const cluster::Membership& membership;
    cluster::LockService& locks;
    Lifecycle& lifecycle;
    MetadataCache& cache;
  };
  explicit DirectoryPrefetcher(const Deps& deps) : d_(deps) {}

  // Queues the subdirectories. True if some of them may arrive soon.
  bool prefetch_children(FamilyState& fam);
  void wait_for_batch(Nanos timeout) { batch_done_.wait_until(rt::now() + timeout); }
  // A prefetched family counts against a limit until it is used or dropped.
  void note_used(FamilyState& fam);
  bool note_dropped(FamilyState& fam);  // true if it was prefetched
  // A background fiber. Several may run.
  void run();

  // Locks those of the families that are free. Blocks. Fails only with kFenced or kShutdown.
  Result<void> acquire_free(const std::vector<Family>& families, LockMode mode);
  // Without other live nodes, a reader takes exclusive locks, which saves later upgrades.
  LockMode reading_mode() const {
    return is_alone(d_.membership) ? LockMode::kExclusive : LockMode::kShared;
  }

 private:
  const Deps d_;
  SubdirectoryQueue queue_{d_.cache};
  std::size_t unused_ = 0;
  rt::Condition batch_done_;
};

}  // namespace etcfs::fs
