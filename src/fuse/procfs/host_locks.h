// The real HostLocks. It reads /proc, and holds the proxies through descriptors of its own mount.
//
// Both happen on other threads than the event loop's. A read of fdinfo can drop the last reference
// to a file, and would then wait for the reply to its RELEASE.
#pragma once

#include <memory>
#include <unordered_map>

#include "fs/advisory/host/host_locks.h"
#include "fuse/holders/proc_threads.h"
#include "fuse/kernel_size.h"

namespace etcfs::fuse {

// The thread that opens directories for the proxies. Its handles are no program's.
bool is_proxy_thread(std::int32_t thread);

class HostLocks final : public fs::HostLocks {
 public:
  explicit HostLocks(rt::Runtime& runtime);
  ~HostLocks() override;

  void set_mount(OwnMount mount) { mount_ = std::move(mount); }  // until then it finds nothing

  std::int32_t process_of(std::int32_t thread) override;
  std::optional<fs::FlockTable> read_flocks() override;
  std::optional<fs::OpenDirectories> read_directories(std::int32_t thread) override;
  bool maps_writable(std::int32_t process, Ino file) override;
  void end_futex_waits(std::int32_t process, Ino file) override;
  Result<void> set_proxy(Ino directory, fs::FlockMode mode) override;
  void drop_proxies() override;

 private:
  class Proxies;

  OwnMount mount_;
  std::unordered_map<std::int32_t, std::int32_t> processes_;  // by thread
  Time processes_expire_{};
  ProcThreads readers_, proxy_thread_;
  const std::shared_ptr<Proxies> proxies_;
};

}  // namespace etcfs::fuse
