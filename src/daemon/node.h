// Node: the object graph of one node: membership, commit stream, locks, space, filesystem. The
// daemon and the simulator build the same one; it knows neither FUSE nor gRPC nor io_uring.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/result.h"
#include "block/device.h"
#include "cluster/etcd_care.h"
#include "cluster/fence_service.h"
#include "cluster/lock_service.h"
#include "cluster/membership.h"
#include "cluster/scrub/options.h"
#include "fs/filesystem.h"
#include "fs/kernel/kernel_cache.h"
#include "meta/commit_stream.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/step_log.h"
#include "peer/channel.h"
#include "peer/transport.h"

namespace etcfs::daemon {

// What the process has left that had this node before, and was killed.
struct Predecessor {
  Epoch epoch;
  std::uint64_t generation = 0;  // of it: how many have gone on with the epoch
  std::size_t txn_ops = 0;
  bool give_up = false;     // its epoch is not to be gone on with
  bool incomplete = false;  // the memory file had no room for something
  Time proven_until{};      // what the kernel has of it is right until then
  std::string mount;        // its device number, "major:minor"
  std::string uuid;         // of the filesystem; empty: not known
  std::vector<meta::KeptStep> steps;
  fs::Legacy fs;
};

struct NodeConfig {
  std::string fs_name;
  // Of the filesystem that this mount is of already, which may be larger by now than the device is
  // here; empty: of none yet.
  std::string uuid;
  std::shared_ptr<fs::EndedEpoch> ended;  // that this mount has had; null: none yet
  NodeName name;
  cluster::HostIdentity host;
  cluster::MembershipOptions membership;
  cluster::LockService::Options locks;
  cluster::EtcdCareOptions etcd;
  cluster::FenceAgent* fence_agent = nullptr;  // outlives the node; null: none
  cluster::FenceOptions fencing;
  std::function<std::unique_ptr<peer::Transport>()> peer_transport;  // empty: no peer channel
  fs::FsOptions fs;
  std::optional<cluster::scrub::Options> scrub;  // none: this node never scrubs
  Nanos start_timeout = std::chrono::seconds(30);
  bool read_only = false;                  // when the node starts
  bool discard = false;                    // what has become free
  std::uint64_t discard_bytes = 4 * kMiB;  // the unit of that
  std::size_t txn_ops_most = 4096;         // upper bound for the probe of etcd's limit
  MemoryFile* memory = nullptr;            // for a successor of this process; may be null
  fs::LossLedger* losses = nullptr;        // outlives the node; may be null
  bool metrics = false;                    // keeps the free-space gauge up to date
  std::size_t metrics_volumes = 0;         // with `metrics`: the volumes that get their own series
  std::shared_ptr<const Predecessor> predecessor;
};

class Node {
 public:
  Node(meta::Kv& kv, block::Device& device, fs::KernelCache& kernel, NodeConfig config);
  ~Node();

  // Reads super, joins, starts everything top-down. Blocks. kNotFound: no such filesystem; kBusy: a
  // live process has this node name; kWrongDevice: another filesystem or device than it is to be.
  Result<void> start();
  void abort_start();  // drops the commits for which start() waits, as a fence does
  // After start(): what could not be kept of the epoch that had ended.
  const fs::RejoinLosses& losses() const;
  // Flushes, releases locks, gives arenas back, leaves; in reverse order. Blocks. Also after
  // fencing (then nothing more reaches etcd). An error: some data could not be written back, and is
  // lost.
  Result<void> stop();
  // After a fence and stop(): what the next Node of this mount needs. Does not block.
  std::shared_ptr<fs::EndedEpoch> retire();
  void on_fenced(std::function<void()> fn);  // before start(); runs once, must not block
  bool fenced() const;
  bool is_suspending() const;  // see fs::LeaseMonitor
  Time proven_until()
      const;  // Membership::deadline(), also while it starts; Time{}: nothing is proven

  void publish_metrics();  // brings what others count up to date; does not block

  fs::Filesystem& fs();
  const meta::Super& super() const;
  cluster::Membership& membership();
  peer::Channel& channel();
  meta::CommitStream& stream();
  cluster::LockService& locks();
  block::Space& space();
  Epoch epoch() const;
  std::uint64_t generation()
      const;  // how many processes have gone on with this epoch before this one
  std::size_t txn_ops() const;

  struct Impl;

 private:
  std::unique_ptr<Impl> impl_;
};

}  // namespace etcfs::daemon
