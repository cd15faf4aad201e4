// Host: a SimHost of a Cluster that keeps its node running, as the daemon and a service manager do.
// It starts a new node after a crash or a fence, and a successor after a process restart.
#pragma once

#include <functional>
#include <optional>
#include <string>

#include "sim/host/sim_host.h"

namespace etcfs::cluster {
class FenceAgent;
}
namespace etcfs::fs {
class Filesystem;
}
namespace etcfs::meta {
struct ControlReply;
struct ControlRequest;
}  // namespace etcfs::meta

namespace etcfs::sim {

class Cluster;

class Host : public SimHost {
 public:
  static constexpr Nanos kHang = std::chrono::seconds(120);

  // `agent` may be null. The host stays down until start().
  Host(Cluster& cluster, std::string name, cluster::FenceAgent* agent);
  ~Host();
  Host(const Host&) = delete;
  Host& operator=(const Host&) = delete;

  void start();  // does not block
  bool up() const { return up_; }
  void wait_until_up();
  void unmount();  // the host stays down

  // Runs `body` as a request of the node, once that is up. Returns kUnknown if the node died or was
  // fenced meanwhile, and ends the scenario if the request hangs.
  Result<void> run(const std::string& what,
                   const std::function<Result<void>(fs::Filesystem&)>& body);
  // Sends one request of etcfsctl through run(). `reply` is set even if the node was fenced.
  Result<void> control(const meta::ControlRequest& request, meta::ControlReply& reply);

  void stay_down_for(Nanos downtime) { down_until_ = rt::now() + downtime; }
  // These have no effect on a host that is not up.
  void crash_for(Nanos downtime);
  void restart_process();
  // Of each kind: lost request, lost reply, late request. It lasts across restarts.
  void lose_messages(unsigned per_10000);

  Nanos write_delay{};  // of the device, for the processes that start from now on

 private:
  void supervise();
  void boot();
  void release_inherited_files();

  Cluster& cluster_;
  cluster::FenceAgent* const agent_;
  bool wanted_ = false, up_ = false, knows_fence_ = false;
  Time down_until_{};
  std::optional<Epoch> restarted_in_;  // until the successor has started
  unsigned message_loss_ = 0;
  rt::Condition changed_;
  rt::Group supervisor_;
};

}  // namespace etcfs::sim
