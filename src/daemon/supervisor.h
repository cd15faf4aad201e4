// The supervisor: the process that the command becomes. It has one thread and no state but
// descriptors: that of the mount and three memory files. The node runs in a child; when that dies
// by a signal or a failed assertion, another one goes on where it was
// (docs/architecture/successor.md). The death of the supervisor is that of the node: the kernel
// ends the child with it.
#pragma once

#include <cstdint>
#include <functional>
#include <string>

#include "daemon/background.h"

namespace etcfs::daemon {

struct Supervised {
  int fuse_fd = -1;           // of /dev/fuse; the first process mounts it
  int memory[2] = {-1, -1};   // memory files: one holds what the last process has left
  int request_journal = -1;   // see fuse::RequestJournal
  int barrier[2] = {-1, -1};  // connection and journal of a fuse::SyncBarrier; may be unused
  int proxy_store = -1;       // see fuse::LockProxies
  int watchdog = -1;          // see fuse::MountGuard
  bool goes_on = false;       // another process has served the mount
  bool give_up = false;       // it has died too often on what is there
  bool last_try = false;      // it was to end long ago: if it cannot even start, that is the end
  unsigned crashes = 0;       // since a process last sealed its memory file
  unsigned starts = 0;        // of serving processes, in this call of supervise()
};

// The number of the last process that has come to serve; another can go on after it. 0: none has.
std::uint64_t last_to_serve(const Supervised& supervised);

// The mount's loop device has a fuse::SyncBarrier behind it, which every process must serve.
bool has_barrier(const Supervised& supervised);

// Exit status of a successor that could not start yet, for want of etcd.
inline constexpr int kTryAgain = 75;

struct Supervision {
  std::function<int(const Supervised&)> serve;         // in the child; answers its exit status
  std::function<void()> reopen_log;                    // with SIGHUP
  std::function<bool(const Supervised&)> can_upgrade;  // SIGUSR2 …
  std::function<void(const Supervised&)> upgrade;      // … does not come back, unless it fails
  Supervised left;                                     // by the program that we have replaced

  // Optional, for a mount that other processes can take over (transfer/).
  enum class Order { kServe, kYield, kStop };
  std::function<Order(const Supervised&)> attend;  // called many times a second
  std::function<bool()> defer_stop;                // on SIGTERM; true: `attend` decides
  std::function<void()> on_end;                    // no process may continue the mount
  std::function<bool()> is_held_elsewhere;         // see fuse::MountGuard
};

// Result of supervise() after Order::kYield. The serving process is dead and the mount intact.
inline constexpr int kYielded = -1;

// Calls `serve` in a child, again after each crash, until one ends by itself; answers its exit
// status. SIGTERM, SIGINT and SIGHUP, which the caller has blocked, are passed on.
int supervise(Startup& startup, const Supervision& how);

}  // namespace etcfs::daemon
