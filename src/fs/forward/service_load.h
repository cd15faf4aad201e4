// ServiceLoad: what a serving node knows of the nodes that use one family. It follows which node
// would have had each lock without the service, and so counts the handoffs that the service saves.
// No member blocks.
#pragma once

#include <map>
#include <unordered_map>
#include <vector>

#include "base/ids.h"
#include "cluster/sharing/policy.h"
#include "rt/rt.h"

namespace etcfs::fs::forward {

class ServiceLoad {
 public:
  explicit ServiceLoad(const cluster::SharingTuning& tuning) : tuning_(tuning) {}

  void note_usage(const NodeName& node, const cluster::Usage& usage);
  bool note_access(const NodeName& node, Ino ino,
                   bool exclusive);  // true if it would have conflicted
  // The first is `server`.
  std::vector<cluster::Sharer> sharers(const NodeName& server) const;

 private:
  struct Node {
    std::uint64_t bit = 0;
    cluster::Usage usage;
    Time reported{}, accessed = rt::now();
    unsigned accesses = 0;
    double conflicts = 0, seconds = 0;  // older ones count less
  };
  struct Holders {
    std::uint64_t nodes = 0;
    bool exclusive = false;
  };
  Node& node_of(const NodeName& name);

  const cluster::SharingTuning& tuning_;
  std::map<NodeName, Node> nodes_;
  std::unordered_map<std::uint32_t, Holders> holders_;  // by index
};

}  // namespace etcfs::fs::forward
