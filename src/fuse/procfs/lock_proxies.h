// LockProxies: the daemon's own flocks on directories of its mount, which stand for the locks of
// other nodes (docs/architecture/advisory-locks.md#locks-on-directories).
//
// One thread holds the descriptors. It keeps copies in a socket of the supervisor, so that the end
// of this process lets no waiting program in.
#pragma once

#include <cstdint>
#include <map>
#include <memory>

#include "fs/advisory/host/host_locks.h"
#include "fuse/holders/proc_threads.h"
#include "fuse/kernel_size.h"

namespace etcfs::fuse {

// The thread that opens directories for the proxies. Its handles are no program's.
bool is_proxy_thread(std::int32_t thread);

class LockProxies {
 public:
  struct Proxy {
    fs::FlockMode mode = fs::FlockMode::kNone;
    std::int32_t taker = 0;  // the process under which /proc/locks lists it
  };
  using All = std::map<Ino, Proxy>;

  explicit LockProxies(rt::Runtime& runtime);
  ~LockProxies();
  LockProxies(const LockProxies&) = delete;

  // Precedes the other calls. Blocks until it has the proxies that an earlier process left there.
  void keep_in(int store);
  const All& all() const { return all_; }
  Result<void> set(const OwnMount& mount, Ino directory, fs::FlockMode mode);  // see fs::HostLocks
  void drop_all();

 private:
  class Holder;

  ProcThreads thread_;
  const std::shared_ptr<Holder> holder_;
  All all_;
};

}  // namespace etcfs::fuse
