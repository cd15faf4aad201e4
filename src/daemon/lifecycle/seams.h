// What the daemon's lifecycle needs of its host. HostBackend, FuseFrontend and serve.cc implement
// these interfaces. The unit tests implement them on the simulated etcd and device.
#pragma once

#include <string>
#include <string_view>

#include "daemon/fence.h"
#include "daemon/node.h"

namespace etcfs::daemon {

// The device, etcd and the fence agent. Every failure has a message for the operator.
class Backend {
 public:
  virtual ~Backend() = default;

  // The steps of a start, in this order. They block.
  virtual Result<void> open() = 0;
  virtual Result<void> lock_node_name(const std::string& uuid) = 0;  // on this host
  virtual Result<void> choose_fence_agent() = 0;
  // After a fence, with no node running. May replace the device and the fence agent. Blocks.
  virtual Result<void> regain_device(const meta::Super& super) = 0;

  virtual meta::Kv& kv() = 0;
  virtual block::Device& device() = 0;
  virtual const FenceChoice& fence() const = 0;
  virtual void describe_host(NodeConfig& node) = 0;
  virtual Err etcd_failure(Reason reason) const = 0;  // explains a failed call of kv()
};

// The mount and its session. The methods without a comment are those of fuse::Session.
class Frontend {
 public:
  virtual ~Frontend() = default;

  // The steps of a start. prepare() needs only the open Handover, and blocks only briefly.
  virtual Result<void> prepare() = 0;
  // Mounts, or continues the previous process's mount. `uuid` is the filesystem's.
  virtual Result<void> mount(fs::Filesystem& fs, const std::string& uuid) = 0;
  virtual Result<void> serve() = 0;  // blocks until the kernel has sent INIT
  // Before mount(): drops the pages that the previous process has left in the kernel. Blocks.
  virtual void invalidate_inherited_pages() = 0;

  virtual void pause() = 0;
  virtual void forget_filesystem() = 0;
  virtual void resume(fs::Filesystem& fs) = 0;  // first stops the holders of lost locks; blocks
  virtual void pages_are_stale(bool stale) = 0;
  virtual void skip_page_waits(bool skip) = 0;             // see fuse::KernelCache::let_go()
  virtual void kill_lock_holders(fs::Filesystem& fs) = 0;  // blocks

  // These may be called in every phase, also before mount().
  virtual void set_watchdog(Time expiry) = 0;  // see fuse::MountGuard
  virtual void fail() = 0;
  virtual void refuse(Reason reason) = 0;
  virtual void unmount(bool force) = 0;  // unless the mount is gone; blocks
  virtual void release_unmount() = 0;    // lets umount(2) return before this process exits
  virtual void stop() = 0;
  virtual void abort() = 0;                             // directly before an exit; does not block
  virtual void report_loss(std::string_view line) = 0;  // for umount(8) to print

  virtual fs::KernelCache& kernel() = 0;
  virtual fs::Processes* processes() { return nullptr; }
  virtual bool read_only() const = 0;
  virtual std::size_t running_handlers() const = 0;
};

// The serving process. Its two exits do not return, and run no destructors.
class Process {
 public:
  virtual ~Process() = default;
  virtual void report_ready() = 0;
  virtual void fail_start(const std::string& why, int status) = 0;
  virtual void exit(int status) = 0;
};

}  // namespace etcfs::daemon
