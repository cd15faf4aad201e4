// The space that nobody can use because its arenas belong to an epoch that is over.
#pragma once

#include <map>
#include <memory>

#include "block/space.h"
#include "cluster/fence_service.h"
#include "cluster/membership.h"
#include "rt/periodic.h"

namespace etcfs::cluster {

struct DeadSpace {
  std::uint64_t arenas = 0;
  std::uint64_t free_blocks = 0;
  std::uint64_t deleted_blocks = 0;  // under freed/; they count as used until an owner merges them
  std::uint64_t bytes() const { return (free_blocks + deleted_blocks) * kBlockBytes; }
};
using DeadSpaceByNode = std::map<NodeName, DeadSpace>;

// Counts the arenas whose owner is not in `alive`, at revision `at`. Blocks.
Result<DeadSpaceByNode> load_dead_space(meta::Kv& kv, const meta::Keys& keys,
                                        const meta::Super& super,
                                        const std::map<NodeName, Epoch>& alive, Revision at,
                                        Time deadline);

// Keeps the dead node gauges current and logs each dead node that holds space. It reads etcd only
// after an epoch was raised and while such space exists.
class DeadSpaceMonitor {
 public:
  DeadSpaceMonitor(meta::Kv& kv, const meta::Keys& keys, Membership& membership,
                   const FenceService& fencing, block::Space& space);

 private:
  Result<DeadSpaceByNode> load();
  void refresh();
  void report(const DeadSpaceByNode& dead);

  meta::Kv& kv_;
  const meta::Keys& keys_;
  const FenceService& fencing_;
  block::Space& space_;
  std::shared_ptr<bool> due_ = std::make_shared<bool>(true);  // its callback may outlive this
  std::map<NodeName, std::uint64_t> times_seen_;
  rt::Periodic task_;
};

}  // namespace etcfs::cluster
