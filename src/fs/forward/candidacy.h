// Candidacy: whether this node can take part in the service of a family, and how it reaches the
// other nodes about that. Only broadcast() blocks.
#pragma once

#include <optional>
#include <vector>

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/forward/decisions.h"
#include "fs/forward/messages.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/open/open_file_table.h"
#include "fs/options.h"

namespace etcfs::fs::forward {

class Candidacy {
 public:
  struct Deps {
    const meta::Guard& guard;
    const meta::CommitStream& stream;
    const cluster::Membership& membership;
    peer::Channel& channel;
    cluster::LockService& locks;
    Lifecycle& lifecycle;
    const MetadataCache& cache;
    OpenFileTable& opens;
    const FsOptions& options;
  };
  explicit Candidacy(const Deps& deps) : d_(deps) {}

  bool may_forward(Family family) const;
  bool may_serve(Family family) const;
  // A large file that no other node has wanted since it was opened. A service would take its lock.
  bool has_private_file(Family family) const;
  // What keeps this node from beginning a service.
  std::optional<Cause> obstacle(Family family) const;
  bool is_read_only() const { return d_.options.read_only(); }  // reads the mount table
  void stop() { stopping_ = true; }

  cluster::Usage own_usage(Family family) const;
  cluster::Latencies latencies() const;

  struct Answer {
    NodeName node;
    Reply reply;
  };
  std::vector<peer::PeerId> reachable_peers() const;  // starts connecting to the others
  std::vector<Answer> broadcast(const Request& request);

 private:
  const Deps d_;
  Nanos round_trip_{};
  bool stopping_ = false;
};

}  // namespace etcfs::fs::forward
