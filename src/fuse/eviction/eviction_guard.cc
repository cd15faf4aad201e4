#include "fuse/eviction/eviction_guard.h"

#include <unistd.h>

#include <atomic>
#include <cerrno>
#include <future>

#include "fuse/notifier.h"
#include "os/kernel_stack.h"

namespace etcfs::fuse {

struct EvictionGuard::Job {
  // The second look excludes that the thread has gone on to another job.
  bool awaits_eviction() const {
    const std::int32_t id = thread;
    return id != 0 && os::KernelStack::of(id).awaits_eviction() && thread != 0;
  }

  std::atomic<std::int32_t> thread = 0;  // while it sends
  std::promise<int> error;
};

void EvictionGuard::attach(int fd) {
  fd_ = fd;
  threads_.keep(fd);
}

void EvictionGuard::detach() {
  fd_ = -1;
  large_.clear();
  threads_.stop(0);
}

// A FORGET may also return only some of the kernel's references.
void EvictionGuard::note_forget(Ino ino) {
  if (large_.contains(ino.v) && !has_inode(ino)) large_.erase(ino.v);
}

int EvictionGuard::invalidate_attributes(Ino ino) {
  return notify(ino, [](int fd, Ino of) { return notify_inval_inode(fd, of, -1, 0); });
}

// Programs can ask this often during one eviction, which must not take a thread each time.
bool EvictionGuard::has_inode(Ino ino) {
  const auto found = large_.find(ino.v);
  if (found != large_.end() && found->second && found->second->awaits_eviction()) return false;
  return notify(ino, [](int fd, Ino of) { return probe_inode(fd, of) ? 0 : ENOENT; }) == 0;
}

// An invalidation cannot rely on an earlier job, whose thread may have been woken already.
int EvictionGuard::notify(Ino ino, int (*send)(int fd, Ino)) {
  if (fd_ < 0) return ENODEV;
  if (!large_.contains(ino.v)) return send(fd_, ino);
  const auto job = std::make_shared<Job>();
  std::future<int> error = job->error.get_future();
  threads_.submit([job, send, fd = fd_, ino] {
    job->thread = ::gettid();
    const int result = send(fd, ino);
    job->thread = 0;
    job->error.set_value(result);
  });
  while (error.wait_for(std::chrono::milliseconds(1)) != std::future_status::ready) {
    if (!job->awaits_eviction()) continue;
    large_[ino.v] = job;
    return ENOENT;
  }
  const int result = error.get();
  if (result == ENOENT) large_.erase(ino.v);
  return result;
}

}  // namespace etcfs::fuse
