// WalkRequester: requests directories from other nodes ahead of a program that reads or removes a
// tree. Requests that are sent together share their etcd transactions, and so do the releases.
//
// It starts after two directories in a row had to be handed over, and requests a few more for each
// one that the program reaches. A wrong guess thus costs the other nodes few handoffs. No member
// blocks.
#pragma once

#include <cstddef>
#include <unordered_set>

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/load/subdirectory_queue.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

class WalkRequester {
 public:
  struct Deps {
    cluster::LockService& locks;
    Lifecycle& lifecycle;
    MetadataCache& cache;
    const OpenFileTable& opens;
  };
  explicit WalkRequester(const Deps& deps) : d_(deps) {}

  void note_opened(FamilyState& dir);
  void note_removing(FamilyState& dir);

 private:
  void step(const FamilyState& dir);
  void restart(LockMode mode);
  void enqueue_children(const FamilyState& dir);
  void request_more();
  void request(Family family, LockMode mode);
  static cluster::LockNeed need_for(Family family, LockMode mode);

  const Deps d_;
  LockMode mode_ = LockMode::kShared;
  SubdirectoryQueue queue_{d_.cache};
  std::unordered_set<Family> enqueued_;
  Time last_step_{}, last_removal_{};
  std::size_t steps_ = 0, requests_ = 0;  // since the last restart
};

}  // namespace etcfs::fs
