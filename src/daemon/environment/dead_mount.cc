#include "daemon/environment/dead_mount.h"

#include <fcntl.h>
#include <glob.h>
#include <poll.h>
#include <signal.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <filesystem>
#include <span>

#include "base/log.h"
#include "daemon/run_record.h"
#include "input/mounts.h"

namespace etcfs::daemon {
namespace {

constexpr int kProbeTimeoutMs = 5000;

// This is no proof of death: the supervisor may run in another pid namespace.
bool is_ours_without_supervisor(const std::string& mountpoint) {
  const std::string device = mounted_device(mountpoint);
  if (device.empty()) return false;
  const int supervisor = RunRecord::read(device).pidfd;
  if (supervisor >= 0) ::close(supervisor);
  return supervisor < 0;
}

// The kernel never answers statfs() from a cache.
bool is_disconnected(const std::string& mountpoint) {
  struct statfs ignored {};
  return ::statfs(mountpoint.c_str(), &ignored) != 0 &&
         (errno == ENOTCONN || errno == ECONNABORTED);
}

bool hangs(const std::string& mountpoint) {
  int ends[2];
  if (::pipe2(ends, O_CLOEXEC) != 0) return false;
  const pid_t child = ::fork();
  if (child == 0) ::_exit(is_disconnected(mountpoint));
  ::close(ends[1]);
  pollfd exited{ends[0], POLLIN, 0};
  const bool timed_out = child > 0 && ::poll(&exited, 1, kProbeTimeoutMs) == 0;
  ::close(ends[0]);
  if (timed_out) ::kill(child, SIGKILL);
  if (child > 0) ::waitpid(child, nullptr, timed_out ? WNOHANG : 0);
  return timed_out;
}

bool is_on(const std::string& device, int fd, const char* path) {
  struct statx file {};
  return ::statx(fd, path, AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_TYPE, &file) == 0 &&
         fmt::format("{}:{}", file.stx_dev_major, file.stx_dev_minor) == device;
}

void drop_pages_of_descriptor(const std::string& device, long pid, long descriptor) {
  const int process = static_cast<int>(::syscall(SYS_pidfd_open, pid, 0));
  if (process < 0) return;
  const int fd = static_cast<int>(::syscall(SYS_pidfd_getfd, process, descriptor, 0));
  ::close(process);
  if (fd < 0) return;
  if (is_on(device, fd, "")) {  // the process may have reused the number
    ::posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
    // Mapped pages stay in the cache. With O_DIRECT, read() bypasses them and fails.
    ::fcntl(fd, F_SETFL, ::fcntl(fd, F_GETFL) | O_DIRECT);
  }
  ::close(fd);
}

// Needed if the mount guard was killed together with its node. A dead mount can open no file, so
// this borrows the descriptors of other processes. Mapped pages stay.
void drop_pages_of_open_files(const std::string& device) {
  glob_t links{};
  ::glob("/proc/[0-9]*/fd/*", GLOB_NOSORT, nullptr, &links);
  for (const char* link : std::span(links.gl_pathv, links.gl_pathc)) {
    if (is_on(device, AT_FDCWD, link))
      drop_pages_of_descriptor(device, std::stol(link + std::strlen("/proc/")),
                               std::stol(std::strrchr(link, '/') + 1));
  }
  ::globfree(&links);
}

}  // namespace

std::string canonical_path(const std::string& path) {
  const int fd = ::open(path.c_str(), O_PATH | O_CLOEXEC);
  if (fd < 0) return {};
  std::error_code ignored;
  std::string name = std::filesystem::read_symlink("/proc/self/fd/" + std::to_string(fd), ignored);
  ::close(fd);
  return name;
}

void abort_if_hung(const std::string& mountpoint) {
  if (!is_ours_without_supervisor(mountpoint) || !hangs(mountpoint)) return;
  ETCFS_LOG_WARN("aborting a mount that no process serves", log::field("mountpoint", mountpoint));
  const std::string device = mounted_device(mountpoint);
  const int pin = ::open(mountpoint.c_str(), O_PATH | O_CLOEXEC);  // keeps the device number in use
  abort_mount(mountpoint, device);
  drop_pages_of_open_files(device);
  ::close(pin);
}

Result<std::string> resolve_new_mountpoint(const std::string& path) {
  const std::string point = canonical_path(path);
  if (is_ours_without_supervisor(point)) {
    if (hangs(point))
      return invalid(
          "mount point " + path +
          ": the EtcFS mount there does not answer; if its node is dead, run umount -f -l");
    if (is_disconnected(point)) return point;
  }
  return resolve_mountpoint(path);
}

void detach_dead_mounts(const std::string& mountpoint) {
  while (is_ours_without_supervisor(mountpoint) && is_disconnected(mountpoint)) {
    drop_pages_of_open_files(mounted_device(mountpoint));
    if (::umount2(mountpoint.c_str(), MNT_DETACH | UMOUNT_NOFOLLOW) != 0) {
      ETCFS_LOG_WARN("cannot detach a dead mount", log::field("error", std::strerror(errno)));
      return;
    }
    ETCFS_LOG_INFO("detached a dead mount", log::field("mountpoint", mountpoint));
  }
}

bool invalidate_dead_mounts() {
  const auto mounts = input::mount_table();
  if (!mounts) return false;
  for (const input::Mount& mount : *mounts)
    if (mount.is_etcfs() && is_ours_without_supervisor(mount.mountpoint) &&
        !hangs(mount.mountpoint) && is_disconnected(mount.mountpoint))
      drop_pages_of_open_files(mounted_device(mount.mountpoint));
  return true;
}

}  // namespace etcfs::daemon
