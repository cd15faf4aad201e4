// The real KernelCache: notifications written to the FUSE device by OS threads that read no
// requests.
//
// Why threads, and of which kinds (all tried, see docs/architecture.md): expiring a name waits for
// the directory's kernel lock, which a parked request may hold for as long as it is parked;
// dropping pages waits for READs under way and makes the kernel send WRITEs, which the runtime
// thread must be free to answer; storing a byte waits for the page. So names, pages and background
// work have queues and threads of their own, each with as many threads as are blocked, and names of
// one directory wait in one thread. Dropping attributes alone never blocks and is done where it is
// called.
//
// Before attach() and after the connection has ended the kernel has nothing of ours: everything
// succeeds.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "fs/kernel/kernel_cache.h"
#include "fuse/eviction/eviction_guard.h"
#include "fuse/kernel_size.h"
#include "fuse/procfs/host_locks.h"
#include "rt/rt.h"

namespace etcfs::fuse {

class KernelCache final : public fs::KernelCache {
 public:
  explicit KernelCache(rt::Runtime& runtime);
  ~KernelCache() override;
  // The descriptor of the mount, to be duplicated.
  void attach(int fd);
  EvictionGuard& evictions();  // for the session, which tells it what the kernel caches
  // The kernel knows how to expire names (before 6.2 it would unmount what is mounted below them);
  // until this is said, expire_names() is false.
  void set_expire_entries(bool can);
  void set_maps_direct(bool can);  // the same for maps_direct() (before 6.6)
  void set_protocol_minor(unsigned minor);
  // Where the mount is. Without it, or where something else has been mounted upon it, teach_size()
  // cannot.
  void set_mount(OwnMount mount);
  // Whoever waits for pages to be dropped, or would, does not, as long as this is on; they are
  // dropped all the same, later.
  void let_go(bool on);
  // Gives the duplicate up. Waits (OS thread, not fiber) for running notifications for a short
  // while; those that are stuck end with the process.
  void detach();

  bool expire_names(Ino directory, std::vector<std::string> names, Time deadline) override;
  bool can_expire_names() const override;
  bool orders_attributes() const override;
  void invalidate(Ino ino, std::uint64_t offset, std::uint64_t length) override;
  void invalidate_all(std::vector<Ino> inodes) override;
  bool write_back(const std::vector<Ino>& files, const std::function<bool()>& give_up) override;
  void invalidate_attributes(Ino ino) override;
  void break_leases(Ino file, bool writes) override;
  HostLocks* host_locks() override { return &host_locks_; }
  bool teach_size(Ino ino, std::uint64_t size, Time deadline) override;
  void raise_size(Ino ino, std::uint64_t size) override;
  void teach_permissions(Ino ino, Time deadline) override;
  void prune(std::vector<Ino> inodes) override;
  bool has_inode(Ino ino) override;
  void expect_eviction(Ino file, std::uint64_t size) override { evictions().note_cached(file, size); }
  bool can_evict() override;
  std::vector<Ino> evict(std::vector<Ino> inodes) override;
  std::optional<LookupStep> lookup_step(std::int32_t pid) const override;
  bool only_inspects(std::int32_t pid) const override;
  bool only_checks_permissions(std::int32_t pid) const override;
  bool checks_target_directory(std::int32_t pid) const override;
  Placement placement_of(std::int32_t pid, const SentWrite& write) override;
  std::optional<ReadBuffer> buffer_of(std::int32_t pid, const SentRead& read) override;
  std::optional<bool> truncates_after_write(std::int32_t pid) const override;
  bool is_faulting(std::int32_t pid) const override;
  bool maps_direct() const override;

  struct Impl;

 private:
  const OwnMount& mount() const;

  rt::Runtime& runtime_;
  std::shared_ptr<Impl> impl_;  // shared with the threads
  HostLocks host_locks_{runtime_};
  ProcThreads buffer_readers_{runtime_, "call-buffers", 4};
};

}  // namespace etcfs::fuse
