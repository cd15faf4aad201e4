// ClusterMember: one mount's membership in the cluster. It owns the Node of the current epoch, and
// what a fenced epoch leaves to the next one (docs/architecture/rejoin.md).
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "daemon/handover.h"
#include "daemon/lifecycle/preflight.h"
#include "daemon/lifecycle/state.h"

namespace etcfs::daemon {

class ClusterMember {
 public:
  struct Deps {
    const Config& config;
    DaemonState& state;
    Handover& handover;
    Backend& backend;
    Frontend& frontend;
  };
  explicit ClusterMember(Deps deps) : d_(deps), preflight_(deps.config, deps.backend) {}

  // Opens the backend and starts the first node of this process. Blocks. A node may be running
  // after a failure.
  Result<void> join();
  // Replaces the fenced node, which the frontend must have stopped using. Retries until it has
  // joined, the daemon is ending (kShutdown), or the mount is lost (kMountIsLost).
  Result<void> rejoin();
  Result<void> check_history() const;  // kMountIsLost if etcd has lost commits of this epoch

  Result<void> stop();          // as Node::stop(), if there is a node
  void discard_fenced_epoch();  // after stop(): destroys a fenced node and reports what is lost
  void destroy_node();          // after stop(), when the frontend has stopped using it
  void report_uncommitted();    // directly before an exit without stop()

  Node* node() const { return node_.get(); }  // also while it starts; null between two epochs
  bool fenced() const { return standing_ == Standing::kRetired || (node_ && node_->fenced()); }
  Time proven_until() const { return node_ ? node_->proven_until() : Time{}; }

 private:
  enum class Standing {
    kOutside,
    kJoining,  // node_ is incomplete
    kJoined,
    kRetired,  // the last epoch was fenced, and has no node any more
  };

  NodeConfig node_config();
  Result<void> start_node(Nanos timeout);
  Result<void> start_first_node(const meta::Super& super);
  Result<void> check_fence_agents() const;
  Err explain_failed_start(Reason reason) const;
  void retire_node();
  void discard_ended_epoch();
  void wait_until_caches_expire(Time deadline);
  // False if the limit has passed or the daemon is ending.
  bool wait_for_device(const meta::Super& super, Time limit);

  const Deps d_;
  const Preflight preflight_;
  Standing standing_ = Standing::kOutside;
  std::string uuid_;  // of the filesystem; empty until join() has found it
  std::unique_ptr<Node> node_;
  std::shared_ptr<fs::EndedEpoch> ended_;  // until a later epoch has taken it over
  std::vector<Kept> ended_journal_;
};

}  // namespace etcfs::daemon
