#include "daemon/environment/mount_watch.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include <atomic>
#include <mutex>
#include <thread>

#include "base/assert.h"
#include "base/blocked_signals.h"
#include "input/mounts.h"
#include "os/own_files.h"
#include "rt/worker.h"

namespace etcfs::daemon {

struct MountWatch::Reader {
  void run(const std::string& device, int wakeup);
  void update(const std::string& device, const std::vector<input::Mount>& table);

  std::atomic<std::uint64_t> requested = 0, done = 0;
  std::atomic<bool> closed = false;
  int mount_id = -1;  // a moved mount keeps its id, and a bind mount has another
  std::mutex mutex;   // layout: the real side of a seam
  Status status;      // the thread writes it under the mutex
};

void MountWatch::Reader::update(const std::string& device, const std::vector<input::Mount>& table) {
  Status next = status;
  next.reachable = false;
  for (const input::Mount& mount : table) {
    if (!mount.is_etcfs() || mount.device != device) continue;
    if (mount_id < 0 || mount.mountpoint == status.mountpoint) mount_id = mount.id;
    if (mount.id == mount_id && (mount.root == "/" || mount.mountpoint == status.mountpoint))
      next.mountpoint = mount.mountpoint;
    next.read_only = mount.read_only;
    next.reachable = next.reachable || !input::is_covered(mount, table);
  }
  const std::lock_guard lock(mutex);
  status = std::move(next);
}

void MountWatch::Reader::run(const std::string& device, int wakeup) {
  constexpr int kMinPauseMs = 100, kMaxPauseMs = 900;
  os::keep_only_files({wakeup});
  pollfd events[] = {{wakeup, POLLIN, 0},
                     {::open("/proc/self/mountinfo", O_RDONLY | O_CLOEXEC), POLLPRI, 0}};
  while (!closed) {
    const std::uint64_t request = requested;
    if (const auto table = input::mount_table()) update(device, *table);
    done = request;
    if (::poll(events, 1, kMinPauseMs) == 0) ::poll(events, 2, kMaxPauseMs);
    eventfd_t count = 0;
    ::eventfd_read(wakeup, &count);
  }
}

MountWatch::MountWatch(Status configured) : reader_(std::make_shared<Reader>()) {
  reader_->status = std::move(configured);
}

MountWatch::~MountWatch() {
  reader_->closed = true;
  if (wakeup_ >= 0) ::close(wakeup_);
}

void MountWatch::follow(const std::string& device) {
  wakeup_ = ::eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
  ETCFS_ASSERT(wakeup_ >= 0);
  const BlockedSignals blocked;
  std::thread(&Reader::run, reader_, device, wakeup_).detach();  // layout: the real side of a seam
}

void MountWatch::refresh(Nanos timeout) const {
  if (wakeup_ < 0) return;
  const std::uint64_t request = ++reader_->requested;
  ::eventfd_write(wakeup_, 1);
  rt::poll_until(rt::now() + timeout, [&] { return reader_->done >= request; });
}

MountWatch::Status MountWatch::status() const {
  const std::lock_guard lock(reader_->mutex);
  return reader_->status;
}

}  // namespace etcfs::daemon
