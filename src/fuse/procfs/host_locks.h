// The real HostLocks. It reads /proc on other threads than the event loop's. A read of fdinfo can
// drop the last reference to a file, and would then wait for the reply to its RELEASE.
#pragma once

#include <unordered_map>

#include "fs/advisory/host/host_locks.h"
#include "fuse/holders/proc_threads.h"
#include "fuse/kernel_size.h"
#include "fuse/procfs/lock_proxies.h"

namespace etcfs::fuse {

class HostLocks final : public fs::HostLocks {
 public:
  explicit HostLocks(rt::Runtime& runtime);

  void set_mount(OwnMount mount) { mount_ = std::move(mount); }  // until then it finds nothing
  void keep_proxies_in(int store) { proxies_.keep_in(store); }
  void drop_proxies() { proxies_.drop_all(); }

  std::int32_t process_of(std::int32_t thread) override;
  std::optional<fs::FlockTable> read_flocks() override;
  std::optional<fs::OpenDirectories> read_directories(std::int32_t thread) override;
  bool maps_writable(std::int32_t process, Ino file) override;
  void end_futex_waits(std::int32_t process, Ino file) override;
  Result<void> set_proxy(Ino directory, fs::FlockMode mode) override;
  std::map<Ino, fs::FlockMode> proxies() const override;

 private:
  OwnMount mount_;
  std::unordered_map<std::int32_t, std::int32_t> processes_;  // by thread
  Time processes_expire_{};
  ProcThreads readers_;
  LockProxies proxies_;
};

}  // namespace etcfs::fuse
