// Host: a machine of a Cluster that keeps a node running, as the daemon and a service manager do.
// It starts a new node after a crash or a fence, and a successor after a process restart.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "meta/kv.h"
#include "rt/rt.h"

namespace etcfs {
class MemoryFile;
}
namespace etcfs::cluster {
class FenceAgent;
}
namespace etcfs::daemon {
class Node;
}
namespace etcfs::fs {
class Filesystem;
}

namespace etcfs::sim {

class Cluster;
class SimDevice;
class SimKv;

// True if the transaction puts or deletes a key that begins with `prefix`.
bool changes(const meta::Txn& txn, std::string_view prefix);

class Host {
 public:
  static constexpr Nanos kHang = std::chrono::seconds(120);

  // `agent` may be null. The host stays down until start().
  Host(Cluster& cluster, std::string name, cluster::FenceAgent* agent);
  ~Host();
  Host(const Host&) = delete;
  Host& operator=(const Host&) = delete;

  void start();  // does not block
  void wait_until_up();
  void unmount();  // the host stays down

  // Runs `body` as a request of the node, once that is up. Returns kUnknown if the node died or was
  // fenced meanwhile, and ends the scenario if the request hangs.
  Result<void> run(const std::string& what,
                   const std::function<Result<void>(fs::Filesystem&)>& body);

  // Faults. They have no effect on a host that is down. Call them outside the node's fibers.
  void crash(Nanos downtime);
  void restart_process();
  void pause(Nanos duration);
  void partition(Nanos duration);          // blocks
  void lose_messages(unsigned per_10000);  // of each kind: lost request, lost reply, late request
  void cut_off_device(Epoch last);         // what a fence agent does

  // These run in the node's fiber, and may block. Heartbeats and reads are no `write`.
  std::function<void(const meta::Txn&)> before_write, after_write;
  std::function<void(const meta::RangeOp&)> after_read;
  Nanos write_delay{};  // of the device, for the processes that start from now on

  const std::string& name() const { return name_; }
  bool up() const { return up_; }
  bool fenced() const;  // in etcd; the node may not know it yet
  Epoch epoch() const { return epoch_; }
  unsigned processes() const { return processes_; }  // how many have ended
  daemon::Node& node();
  SimKv& kv();
  SimDevice& device() { return *devices_.back().second; }

 private:
  struct Process;
  void supervise();
  void boot();
  void end_process();
  bool device_idle() const;

  Cluster& cluster_;
  const std::string name_;
  cluster::FenceAgent* const agent_;
  // Of all processes, whose requests may outlive them.
  std::vector<std::pair<Epoch, std::unique_ptr<SimDevice>>> devices_;
  std::unique_ptr<MemoryFile> memory_;
  int memory_fd_ = -1;
  std::unique_ptr<Process> process_;
  Epoch epoch_;
  bool wanted_ = false, up_ = false, succeeds_ = false;
  Time down_until_{};
  unsigned processes_ = 0, message_loss_ = 0;
  rt::Condition changed_;
  rt::Group supervisor_;
};

}  // namespace etcfs::sim
