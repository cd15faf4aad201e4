#include "fuse/kernel_size.h"

#include <fcntl.h>
#include <sched.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cerrno>
#include <chrono>
#include <cstring>
#include <optional>
#include <thread>

#include "base/assert.h"
#include "base/log.h"
#include "base/node_handle.h"
#include "fuse/protocol.h"

namespace etcfs::fuse {
namespace {

constexpr std::chrono::microseconds kLook{50}, kLongestPause{5000};

std::array<std::atomic<std::int32_t>, 64> asking;  // threads, 0: free

struct Asking {
  Asking() {
    const std::int32_t me = ::gettid();
    for (auto& place : asking)
      if (std::int32_t free = 0; place.compare_exchange_strong(free, me)) {
        mine = &place;
        return;
      }
  }
  ~Asking() {
    if (mine) *mine = 0;
  }
  Asking(const Asking&) = delete;
  std::atomic<std::int32_t>* mine = nullptr;
};

std::optional<struct statx> look_at(int fd, int flags) {
  struct statx found {};
  if (::statx(fd, "", AT_EMPTY_PATH | flags, STATX_SIZE, &found) != 0) return std::nullopt;
  return found;
}

// A descriptor that keeps the mount busy no longer than it is open, as the file is anyway; -1:
// there is none.
int open_inode(const OwnMount& mount, Ino ino, int flags = O_PATH) {
  // The kernel takes no O_PATH descriptor for the mount, and to open it would be a request. So this
  // thread goes there.
  thread_local const bool own_directory = ::unshare(CLONE_FS) == 0;
  if (!own_directory || ::chdir(mount.path.c_str()) != 0) return -1;
  int fd = -1;
  errno = ENODEV;  // something else is there now
  const auto here = look_at(AT_FDCWD, AT_STATX_DONT_SYNC);
  if (here && std::to_string(here->stx_dev_major) + ":" + std::to_string(here->stx_dev_minor) ==
                  mount.device) {
    fd = ::open_by_handle_at(AT_FDCWD, NodeHandle(to_node(ino)).get(), flags | O_CLOEXEC);
  }
  const int error = errno;
  ETCFS_ASSERT(::chdir("/") == 0);
  if (static std::atomic_flag said;
      fd < 0 && flags == O_PATH && error != ESTALE && !said.test_and_set())
    ETCFS_LOG_WARN(
        "cannot refresh the kernel's cached file sizes: reads of a file that another node resizes "
        "can end at the wrong offset",
        log::field("mountpoint", mount.path), log::field("error", std::strerror(error)));
  return fd;
}

// Looks at the file until the kernel has its size, with ever longer pauses.
bool look_until_known(const OwnMount& mount, Ino ino, std::chrono::microseconds longest_pause,
                      const std::function<bool()>& over,
                      const std::function<std::optional<bool>(int fd)>& look) {
  const Asking mark;
  const int fd = mark.mine ? open_inode(mount, ino) : -1;
  if (fd < 0) return false;
  std::optional<bool> known = false;
  for (auto pause = kLook; !over(); pause = std::min(2 * pause, longest_pause)) {
    known = look(fd);
    if (!known || *known) break;
    std::this_thread::sleep_for(pause);
  }
  ::close(fd);
  return known.value_or(false);
}

}  // namespace

bool write_pages_back(const OwnMount& mount, Ino ino) {
  const Asking mark;
  const int fd = open_inode(mount, ino, O_RDONLY | O_NONBLOCK);
  if (fd < 0) return false;
  const bool written = ::sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE_AND_WAIT) == 0;
  return ::close(fd) == 0 && written;  // older kernels wait for the WRITEs only in close
}

void open_and_close(const OwnMount& mount, Ino ino, int access_mode) {
  if (const int fd = open_inode(mount, ino, access_mode | O_NONBLOCK); fd >= 0) ::close(fd);
}

bool is_own_question(std::int32_t tid) {
  return tid > 0 && std::any_of(asking.begin(), asking.end(),
                                [tid](const auto& place) { return place == tid; });
}

bool ask_for_size(const OwnMount& mount, Ino ino, const std::function<bool()>& over) {
  return look_until_known(mount, ino, kLongestPause, over, [](int fd) -> std::optional<bool> {
    const auto answered = look_at(fd, AT_STATX_FORCE_SYNC), has = look_at(fd, AT_STATX_DONT_SYNC);
    if (!answered || !has) return std::nullopt;
    return answered->stx_size == has->stx_size;
  });
}

bool watch_size(const OwnMount& mount, Ino ino, std::uint64_t size,
                const std::function<bool()>& over) {
  return look_until_known(mount, ino, kLook, over, [size](int fd) -> std::optional<bool> {
    const auto has = look_at(fd, AT_STATX_DONT_SYNC);
    return has && has->stx_size == size;
  });
}

}  // namespace etcfs::fuse
