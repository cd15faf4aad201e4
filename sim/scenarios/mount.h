// Mount: one node of a Cluster, with the operations of its Filesystem addressed by path.
//
// Paths are relative to the root, which is "". Methods that return int return 0 or an errno
// value. Any other method ends the scenario if it fails. No answer comes from the kernel's cache.
// The node's classes are only declared here, which keeps the tests quick to compile.
#pragma once

#include <fcntl.h>

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "fs/durability/losses.h"
#include "fs/types.h"
#include "meta/schema/control.h"
#include "rt/rt.h"
#include "sim/scenarios/sim_processes.h"

namespace etcfs::daemon {
class Node;
struct NodeConfig;
}  // namespace etcfs::daemon
namespace etcfs::fs {
class Filesystem;
}  // namespace etcfs::fs

namespace etcfs::sim {

class Cluster;
class SimDevice;
class SimDisk;
class SimHost;
class SimKernelCache;
class SimKv;

struct File {  // an open file
  Ino ino;
  fs::Handle handle = 0;
  bool direct = false;  // bypasses the page cache
};

class Mount {
 public:
  Mount(Cluster& cluster, std::string name);
  ~Mount();
  Mount(const Mount&) = delete;
  Mount& operator=(const Mount&) = delete;

  void use_disk(SimDisk& disk);  // before start(), in place of the cluster's
  int start();
  int unmount();
  void crash();
  // Replaces the serving process. The calls in flight run again, and so must be idempotent.
  void restart();
  bool running() const;
  bool serves() const { return !restarting_ && !paused_; }
  std::uint64_t next_request() { return ++requests_; }  // for Caller::request
  void spawn(std::function<void()> process);            // the process dies with the node
  void set_user(std::uint32_t uid, std::uint32_t gid);
  void set_operation_limit(Nanos limit) { operation_limit_ = limit; }
  void chdir(const std::string& path);  // later paths are relative to this directory

  int lookup(const std::string& path);
  fs::Attr stat(const std::string& path);
  std::vector<std::string> list(const std::string& path);  // sorted, without "." and ".."
  std::string readlink(const std::string& path);
  int create(const std::string& path, int flags = O_RDWR | O_EXCL);  // and closes the file
  int mknod(const std::string& path, std::uint32_t mode, std::uint64_t rdev = 0);
  int mkdir(const std::string& path, std::uint32_t mode = 0755);
  int symlink(const std::string& target, const std::string& path);
  int link(const std::string& from, const std::string& to);
  int unlink(const std::string& path);
  int rmdir(const std::string& path);
  int rename(const std::string& from, const std::string& to,
             fs::RenameMode mode = fs::RenameMode::kReplace);

  File open(const std::string& path, int flags);
  void close(const File& file);
  fs::Attr fstat(const File& file);
  std::string read(const File& file, std::uint64_t offset, std::size_t size);
  int write(const File& file, std::uint64_t offset, std::string_view data,
            fs::WriteFlags flags = {});
  int truncate(const File& file, std::uint64_t size);
  int fallocate(const File& file, int mode, std::uint64_t offset, std::uint64_t length);
  int fsync(const File& file);
  int syncfs();

  void put(const std::string& path, std::string_view data);  // creates or replaces the contents
  std::string get(const std::string& path);

  int lock(const File& file, const fs::LockRequest& request, bool wait = false);
  int try_open(const std::string& path, int flags, File& file);
  int try_close(const File& file, std::uint64_t lock_owner = 0);
  int try_get(const std::string& path, std::string& data);

  meta::ControlReply control(const meta::ControlRequest& request);
  meta::ControlReply try_control(const meta::ControlRequest& request);
  VolumeId create_volume(const std::string& name, std::uint64_t max_metadata = 0);  // in the root

  // With ClusterOptions::rejoin.
  std::size_t rejoins() const { return rejoins_; }
  void await_rejoin(std::size_t count);
  bool holds_lost_lock(const File& file) const { return lost_locks_.contains(file.handle); }
  // Runs `work` as a process that the daemon kills if `lock` loses its lock: its calls then fail
  // with EINTR, except for closes.
  void as_holder(const File& lock, const std::function<void()>& work);
  // Runs `work` as one of processes(), with the same effect once that is stopped. All other calls
  // come from an unidentified process.
  void as_process(SimProcesses::Pid pid, const std::function<void()>& work);
  SimProcesses& processes() { return processes_; }
  std::size_t joins() const { return joins_; }  // attempts, including the first start
  const fs::RejoinLosses& losses() const;       // of the last rejoin
  void freeze(Nanos duration);

  // Runs `body` in a fiber of the node, and ends the scenario if it exceeds the time limit.
  int call(const std::string& what, const std::function<Result<void>()>& body);
  fs::Filesystem& fs();
  daemon::Node& node();
  SimHost& host() { return *host_; }
  SimKv& kv();
  SimDevice& device();
  SimKernelCache& kernel();
  std::size_t operations() const { return operations_; }

 private:
  Result<void> serve(const std::function<Result<void>()>& body, fs::Handle lock,
                     SimProcesses::Pid pid);
  SimProcesses::Pid current_process() const;
  void begin_process();
  void rejoin();
  void must(const std::string& what, const std::function<Result<void>()>& body);
  Result<Ino> resolve(std::string_view path);
  Result<Ino> parent_of(std::string_view path);

  Cluster& cluster_;
  const std::string name_;
  SimProcesses processes_;
  std::map<rt::Fiber*, SimProcesses::Pid> pids_;
  const std::unique_ptr<SimHost> host_;
  Nanos operation_limit_;
  fs::Caller caller_;
  Ino directory_ = kRootIno;
  std::size_t operations_ = 0;

  std::uint64_t requests_ = 0;
  bool paused_ = false, restarting_ = false;
  std::size_t serving_ = 0, rejoins_ = 0, joins_ = 0;
  rt::Condition changed_;
  std::map<std::size_t, std::function<void()>> in_flight_;
  std::set<fs::Handle> lost_locks_;
  std::map<rt::Fiber*, fs::Handle> holders_;
};

}  // namespace etcfs::sim
