// HolderDirectory: the root-only directory in which the processes that hold one mount meet.
//
// Each holder listens on a Unix socket whose name states its role, and sends the mount's
// descriptors to whoever connects. A lock file selects the one process that may use them. See
// docs/architecture/mount-handover.md.
#pragma once

#include <array>
#include <optional>
#include <set>
#include <string>

#include "base/result.h"
#include "block/uring_files.h"
#include "daemon/supervisor.h"

namespace etcfs::daemon {

enum class Role {
  kOwner,      // has the lock and serves
  kStarting,   // has the lock and does not serve yet
  kSuccessor,  // asks the owner to yield
  kStandby,    // serves if the owner leaves or dies
  kKeeper,     // never serves
  kLeaving,    // a keeper that waits to exit, on which no other keeper may rely
};

// Everything that keeps a mount alive.
struct HeldMount {
  enum Index { kFuse, kMemory0, kMemory1, kJournal, kEndEvent, kCount };
  // May be unset. It is closed last, because that can wait for the end of the FUSE connection.
  block::Fd proxy_store = block::Fd();
  std::uint64_t store_of_server = 0;  // see HolderDirectory::follow_owner()
  std::array<block::Fd, kCount> descriptors;
  std::array<block::Fd, 2> barrier{block::Fd(),
                                   block::Fd()};  // unset if the mount has no sync barrier
  std::string identity;                           // the settings that every owner must share
  bool lacks_barrier = false;                     // the mount had one, but its sender did not

  static HeldMount copy_of(const Supervised& supervised, const std::string& identity);
  Supervised borrow() const;
  // Tells all holders to close their copies. umount(2) waits for that.
  void end() const;
  bool has_ended() const;
};

class HolderDirectory {
 public:
  HolderDirectory() = default;
  ~HolderDirectory() { withdraw(); }
  HolderDirectory(const HolderDirectory&) = delete;
  HolderDirectory& operator=(const HolderDirectory&) = delete;

  // Creates the directory if it is missing.
  Result<void> open(const std::string& path);

  // Forked children share the lock, which is free when they too have closed their files.
  bool try_lock();
  void unlock() { lock_ = block::Fd(); }

  // Starts listening, or changes the role. A failure is logged once, and the next call retries.
  bool announce(Role role);
  void withdraw();
  // Replies to the processes that have connected. Never blocks.
  void send_copies(const HeldMount& mount) const;

  std::set<Role> other_roles() const;

  struct Fetched {
    std::optional<HeldMount> mount;
    bool certain = true;  // false: there may be a holder that has not replied
  };
  Fetched fetch() const;
  // Replaces the proxy store by the owner's, once for each serving process. Nobody could release
  // the proxies of a store that the owner does not have.
  void follow_owner(HeldMount& mount) const;

 private:
  struct Peers;
  Peers connect_to_others() const;
  bool listen();

  block::Fd directory_, lock_, listener_;
  std::string base_;       // a path to the directory that is short enough for a socket address
  std::string id_, name_;  // of our socket
  bool failure_logged_ = false;
};

}  // namespace etcfs::daemon
