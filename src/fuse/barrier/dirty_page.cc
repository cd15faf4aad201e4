#include "fuse/barrier/dirty_page.h"

#include <fcntl.h>
#include <pthread.h>
#include <unistd.h>

#include <atomic>
#include <cerrno>
#include <condition_variable>
#include <cstring>
#include <mutex>
#include <thread>
#include <utility>

#include "base/log.h"
#include "os/loop_device.h"
#include "os/own_files.h"

namespace etcfs::fuse {
namespace {

// After an unmount, the number may be that of another loop device. Ours stays while it is open.
Result<os::Fd> open_own_device(dev_t number, const std::string& content) {
  ETCFS_TRY(os::Fd device, os::open_block_device(number, O_RDWR));
  std::string found(content.size(), '\0');
  if (::pread(device.get(), found.data(), found.size(), 0) < 0)
    return system_failure("cannot read the loop device");
  if (found != content) return Err(Reason::kShutdown, "the mount has ended");
  return device;
}

}  // namespace

struct DirtyPage::Shared {
  enum class Step { kNone, kMakeDirty, kWriteBack };

  // A step that has not begun yet is replaced.
  void request(Step step, std::chrono::milliseconds patience) {
    std::unique_lock lock(mutex);
    next = step;
    const std::uint64_t number = ++requested;
    changed.notify_all();
    if (!changed.wait_for(lock, patience, [&] { return done >= number; })) writable = false;
  }

  // Returns whether it has made the page dirty.
  bool perform(Step step, int device) const {
    if (step == Step::kWriteBack) {
      ::sync_file_range(device, 0, 0, SYNC_FILE_RANGE_WRITE_AND_WAIT);
      return false;
    }
    if (::pwrite(device, content.data(), content.size(), 0) >= 0) return true;
    ETCFS_LOG_ERROR("cannot write to the loop device, so each change waits for its commit",
                    log::field("error", std::strerror(errno)));
    return false;
  }

  void run(dev_t device_number) {
    pthread_setname_np(pthread_self(), "sync-page");
    os::keep_only_files({});
    const Result<os::Fd> device = open_own_device(device_number, content);
    if (!device && device.error() != Reason::kShutdown)
      ETCFS_LOG_ERROR("sync and syncfs cannot wait, so each change waits for its commit",
                      log::field("why", device.message()));
    std::unique_lock lock(mutex);
    while (true) {
      changed.wait(lock, [&] { return next != Step::kNone || ending; });
      if (ending) return;
      const Step step = std::exchange(next, Step::kNone);
      const std::uint64_t number = requested;
      lock.unlock();
      const bool dirty = device && perform(step, device->get());
      lock.lock();
      if (number == requested) writable = dirty;
      done = number;
      changed.notify_all();
    }
  }

  std::string content;
  std::mutex mutex;
  std::condition_variable changed;
  Step next = Step::kNone;
  std::uint64_t requested = 0, done = 0;
  bool ending = false;
  std::atomic<bool> writable = false;
};

DirtyPage::DirtyPage(dev_t device, std::string content) : shared_(std::make_shared<Shared>()) {
  shared_->content = std::move(content);
  std::thread([shared = shared_, device] { shared->run(device); }).detach();
}

DirtyPage::~DirtyPage() {
  const std::lock_guard lock(shared_->mutex);
  shared_->ending = true;
  shared_->changed.notify_all();
}

void DirtyPage::make_dirty(std::chrono::milliseconds patience) {
  shared_->request(Shared::Step::kMakeDirty, patience);
}

bool DirtyPage::can_be_made_dirty() const { return shared_->writable; }

void DirtyPage::write_back(std::chrono::milliseconds patience) {
  shared_->request(Shared::Step::kWriteBack, patience);
}

}  // namespace etcfs::fuse
