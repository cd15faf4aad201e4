// What a fence has cost a mount, and what has been done about the holders of its lost locks.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "fs/types.h"

namespace etcfs::fs {

struct Process;

struct RejoinLosses {
  std::vector<Ino> files;  // and directories
  std::size_t locks = 0;   // descriptors that lost their advisory locks
  std::size_t repeated_files = 0;
  // Where inodes still are that should have lost that name: the directory and the name.
  std::map<Ino, std::pair<Ino, std::string>> kept_names;
};

// A descriptor through which advisory locks were taken.
struct LockedHandle {
  struct Owner {
    static Owner of(const LockRequest& lock) {
      return {lock.owner, lock.kind == LockRequest::Kind::kFlock ? 0 : lock.pid, nullptr};
    }
    std::uint64_t id = 0;
    std::int32_t pid = 0;                  // of a POSIX or OFD lock; 0: a flock, or unknown
    std::shared_ptr<const Process> taker;  // may be null
  };

  Handle handle = 0;
  Ino ino;
  bool holders_pending = true;
  std::vector<Owner> owners;  // empty: unknown
  bool spared = false;        // earlier: only the descendants of barred processes must not use it
};

struct StoppedHolders {
  std::vector<Handle> handles;  // of the processes that live on
  std::vector<Ino> mapped;      // files that those have mapped
  std::vector<Ino> abandoned;   // files that killed processes had open for writing
  bool unidentified = false;    // the holder of some lock was not found
  std::set<Handle> spared;      // of lost POSIX locks: other processes go on using them
  std::vector<std::int32_t> killed, barred;
};
using StopHolders = std::function<StoppedHolders(const std::vector<LockedHandle>&)>;  // blocks

}  // namespace etcfs::fs
