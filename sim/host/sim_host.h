// SimHost: one simulated machine, and every fault that can befall it. All harnesses build their
// nodes with it, so a further connection of a node is added here.
//
// A host runs one serving process at a time: a group of fibers, a connection to etcd, a path to the
// disk, a port for its peers, and a daemon::Node. The kernel's cache and the memory file outlive a
// process, but not a crash of the host. Requests to the disk outlive both. The harness decides when
// a process starts.
//
// A start consists of begin_process(), start_node() and publish().
// Call the methods that end or pause a process from outside its fibers.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"
#include "sim/fakes/sim_network.h"

namespace etcfs {
class MemoryFile;
}
namespace etcfs::daemon {
class Node;
struct NodeConfig;
}  // namespace etcfs::daemon

namespace etcfs::sim {

// True if the transaction puts or deletes a key that begins with `prefix`.
bool changes(const meta::Txn& txn, std::string_view prefix);

struct ProcessOptions {
  SimDeviceOptions device;
  SimKernelOptions kernel{.latency_max = 200us};  // a successor keeps the kernel that it finds
  bool journal = false;                           // keeps a memory file for a successor
  std::string sender;  // its name in SimDisk::on_write(); empty: the host's
  std::function<void(daemon::NodeConfig&)> configure;  // called for each Node
};

enum class Partition { kNone, kReplies, kRequests, kBoth };  // what etcd's connection loses

struct DeviceErrors {  // how many of the next requests fail
  unsigned reads = 0, writes = 0, flushes = 0;
  Reason error = Reason::kMedia;  // a node repeats those that fail with kIo
};

class SimHost {
 public:
  SimHost(SimKvServer& etcd, SimDisk& disk, SimNetwork& network, std::string name);
  ~SimHost();
  SimHost(const SimHost&) = delete;
  SimHost& operator=(const SimHost&) = delete;

  // --- Starting

  // After end_process(), the new process is the successor of the last one.
  void begin_process(ProcessOptions options);
  // Builds and starts a Node. Blocks, in a fiber of the process, and may be repeated.
  Result<void> start_node();
  // The node has started. From now on a fence agent can find the process, and it can have a
  // successor.
  void publish();
  // Replaces a fenced Node within its process, as the daemon does. No request may be under way.
  // Blocks, in a fiber of the process.
  void rejoin();
  void use_disk(SimDisk& disk);  // in place of the constructor's, before start_node()

  // --- Faults

  void end_process();  // SIGKILL
  void crash();
  // Crashes the hosts, which are all that use the disk, and loses what it has not flushed.
  static void cut_power(SimDisk& disk, const std::vector<SimHost*>& hosts);
  void pause(Nanos duration);
  void set_message_faults(const SimKvOptions& faults);  // of this process
  void set_partition(Partition partition);
  void partition(Nanos duration);  // blocks; in both directions
  // Of the frames that it sends to its peers, also from later processes. SimNetwork has the
  // partitions between hosts.
  void set_peer_faults(const SimNetworkFaults& faults) { network_.set_faults(name_, faults); }
  void fail_device(DeviceErrors errors);  // replaces those that are left
  void cut_off_device(Epoch last);        // what a fence agent does

  // --- Hooks

  std::function<void()> on_fenced;  // must not block
  std::function<void()> on_exit;    // the process has ended; must not block
  // These run in the node's fiber, and may block. Heartbeats and reads are no `write`.
  std::function<void(const meta::Txn&)> before_write, after_write;
  std::function<void(const meta::RangeOp&)> after_read;

  // --- State

  const std::string& name() const { return name_; }
  bool running() const;  // it has a process
  bool has_node() const { return node_ != nullptr; }
  unsigned exits() const { return exits_; }  // how many processes have ended
  Epoch epoch() const { return epoch_; }     // as of publish()
  bool fenced() const;                       // in etcd; the node may not know it yet
  // When fail_device({}) ended the last errors. In the future while they last.
  Time device_errors_until() const { return device_errors_until_; }
  bool has_orphaned_io() const;  // requests of ended processes may still reach the disk

  // Of the last process. All but node() and memory() remain valid until the next one begins.
  void spawn(std::function<void()> body);
  daemon::Node& node() { return *node_; }
  MemoryFile& memory();
  SimKv& kv();
  SimDevice& device() const { return *paths_.back().device; }
  SimKernelCache& kernel() { return *kernel_; }

 private:
  struct Process;
  struct Journal;
  struct Path {
    std::unique_ptr<SimDevice> device;
    Epoch epoch{UINT64_MAX};  // of its process, once that is published
  };

  SimKvServer& etcd_;
  SimDisk* disk_;
  SimNetwork& network_;
  const std::string name_;
  std::vector<Path> paths_;  // of all processes
  std::unique_ptr<SimKernelCache> kernel_;
  std::unique_ptr<Journal> inherited_, journal_;
  std::unique_ptr<Process> process_;
  std::unique_ptr<daemon::Node> node_;
  Epoch epoch_;
  unsigned exits_ = 0;
  Time device_errors_until_ = Time::min();
};

}  // namespace etcfs::sim
