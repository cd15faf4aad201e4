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
#include <mutex>
#include <optional>
#include <thread>

#include "base/assert.h"
#include "base/log.h"
#include "base/node_handle.h"
#include "fuse/protocol.h"
#include "input/mounts.h"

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

std::mutex entered_mutex;
struct statx entered_directory;  // as the kernel has cached it; guarded by entered_mutex

bool is_on(const struct statx& file, const std::string& device) {
  errno = ENODEV;  // if something else is there now
  return input::device_name(file.stx_dev_major, file.stx_dev_minor) == device;
}

bool enter(const std::string& path, const std::string& device) {
  struct statx cached {};
  constexpr int kAskNobody = AT_STATX_DONT_SYNC | AT_NO_AUTOMOUNT;
  if (::statx(AT_FDCWD, path.c_str(), kAskNobody, STATX_BASIC_STATS, &cached) != 0 ||
      !is_on(cached, device) || !S_ISDIR(cached.stx_mode))
    return false;
  {
    const std::lock_guard lock(entered_mutex);
    entered_directory = cached;
  }
  if (::chdir(path.c_str()) != 0) return false;
  const auto here = look_at(AT_FDCWD, AT_STATX_DONT_SYNC);
  return here && is_on(*here, device);
}

// Any mount of the filesystem will do, because a file handle also opens what lies outside a bind.
bool enter_any(const OwnMount& mount) {
  thread_local std::string last = mount.path;
  if (enter(last, mount.device)) return true;
  for (const input::Mount& other : input::mounts_of_device(mount.device))
    if (enter(other.mountpoint, mount.device)) {
      last = other.mountpoint;
      return true;
    }
  return false;
}

// A descriptor that keeps the mount busy no longer than it is open, as the file is anyway; -1:
// there is none.
int open_inode(const OwnMount& mount, Ino ino, int flags = O_PATH) {
  // The kernel takes no O_PATH descriptor for the mount, and to open it would be a request. So this
  // thread goes there.
  thread_local const bool own_directory = ::unshare(CLONE_FS) == 0;
  if (!own_directory) return -1;
  const bool entered = enter_any(mount);
  const int fd =
      entered ? ::open_by_handle_at(AT_FDCWD, NodeHandle(to_node(ino)).get(), flags | O_CLOEXEC)
              : -1;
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

// The kernel asks for the size under the inode's lock then, so no write can overtake the reply.
void seek_to_end(const OwnMount& mount, Ino ino) {
  const int fd = open_inode(mount, ino, O_RDONLY | O_NONBLOCK | O_NOATIME);
  if (fd < 0) return;
  ::lseek(fd, 0, SEEK_END);
  ::close(fd);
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

int open_directory(const OwnMount& mount, Ino ino) {
  return open_inode(mount, ino, O_RDONLY | O_DIRECTORY);
}

std::optional<fs::Attr> attributes_of_bound_directory(Ino ino) {
  const std::lock_guard lock(entered_mutex);
  const struct statx& cached = entered_directory;
  if (ino == kRootIno || ino.v != cached.stx_ino) return std::nullopt;
  const auto time = [](statx_timestamp t) { return WallTime{t.tv_sec, t.tv_nsec}; };
  fs::Attr attributes{.ino = ino, .mode = cached.stx_mode};
  attributes.uid = cached.stx_uid;
  attributes.gid = cached.stx_gid;
  attributes.nlink = cached.stx_nlink;
  attributes.size = cached.stx_size;
  attributes.blocks512 = cached.stx_blocks;
  attributes.atime = time(cached.stx_atime);
  attributes.mtime = time(cached.stx_mtime);
  attributes.ctime = time(cached.stx_ctime);
  return attributes;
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

bool ask_for_permissions(const OwnMount& mount, Ino ino, const std::function<bool()>& over) {
  return look_until_known(mount, ino, kLongestPause, over, [&](int fd) -> std::optional<bool> {
    const auto answered = look_at(fd, AT_STATX_FORCE_SYNC);
    if (!answered) return std::nullopt;
    const auto is_applied = [&] {
      const auto has = look_at(fd, AT_STATX_DONT_SYNC);
      return has && has->stx_mode == answered->stx_mode && has->stx_uid == answered->stx_uid &&
             has->stx_gid == answered->stx_gid;
    };
    if (S_ISREG(answered->stx_mode) && !is_applied()) seek_to_end(mount, ino);
    return is_applied();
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
