// OrphanAnnouncer: tells the kernel that retained files have lost their last link on another node.
// An inotify watch pins an inode until the kernel drops a name of it while it knows the link count
// to be zero. KernelCache::teach_size() makes both happen.
#pragma once

#include <algorithm>
#include <vector>

#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/lifecycle/task_set.h"
#include "fs/request/operation_runner.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class OrphanAnnouncer {
 public:
  struct Deps {
    KernelCoherence& kernel;
    meta::Kv& kv;
    const meta::Keys& keys;
    Lifecycle& lifecycle;
    OperationRunner& runner;
  };
  explicit OrphanAnnouncer(const Deps& deps) : d_(deps) {}

  // Checks the sorted files in the background, unless an earlier check is still running.
  void start(const std::vector<Ino>& files) {
    if (task_.done() && !d_.lifecycle.stopping()) task_.start([this, files] { announce(files); });
  }

 private:
  void announce(const std::vector<Ino>& files);

  const Deps d_;
  TaskSet task_{d_.lifecycle};
};

inline void OrphanAnnouncer::announce(const std::vector<Ino>& files) {
  constexpr Nanos kTimeout = 1s;
  const meta::RangeOp range{.key = d_.keys.orphan(files.front()),
                            .end = d_.keys.orphan(files.back()) + '\0',
                            .keys_only = true};
  const auto orphans = d_.kv.range(range, Revision{}, rt::now() + kTimeout);
  if (!orphans) return;  // the retainer asks again
  for (const meta::KeyValue& orphan : orphans->kvs) {
    const auto ino = d_.keys.parse_orphan(orphan.key);
    if (!ino || !std::binary_search(files.begin(), files.end(), *ino)) continue;
    const auto file = d_.runner.lock_inode(Access::kRead, *ino, LockMode::kShared);
    if (file) d_.kernel.announce_orphan(**file, rt::now() + kTimeout);
  }
}

}  // namespace etcfs::fs
