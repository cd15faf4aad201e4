#include "daemon/mount.h"

#include <fcntl.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <climits>
#include <cstdlib>
#include <cstring>
#include <fstream>

#include "base/log.h"
#include "fuse/thread_pool.h"
#include "input/mounts.h"
#include "os/bare_mount_point.h"
#include "rt/post_fd.h"

namespace etcfs::daemon {
namespace {

constexpr const char* kType = "fuse.etcfs";

std::string describe_mount_error(int error) {
  switch (error) {
    case EPERM:
    case EACCES:
      return "mounting is not permitted; run it as root";
    case ENODEV:
      return "this kernel has no FUSE; try modprobe fuse";
    default:
      return std::string("mount failed: ") + std::strerror(error);
  }
}

void warn_of_hidden_files(const std::string& mountpoint) {
  const auto bare = os::BareMountPoint::open(mountpoint);
  if (const std::string name = bare ? bare->first_name().value_or("") : ""; !name.empty())
    ETCFS_LOG_WARN("the mount point is not empty, and the mount hides its files",
                   log::field("mountpoint", mountpoint), log::field("example", name));
}

// On a thread of its own.
bool take_away(const std::string& mountpoint, const std::string& device, bool force) {
  if (mounted_device(mountpoint) != device) return true;
  if (!force) {
    if (::umount2(mountpoint.c_str(), UMOUNT_NOFOLLOW) == 0) return true;
    if (errno != EBUSY) {
      ETCFS_LOG_WARN("umount failed; detaching the mount instead",
                     log::field("mountpoint", mountpoint),
                     log::field("error", std::strerror(errno)));
    }
  }
  const int root = force ? -1 : ::open(mountpoint.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  if (::umount2(mountpoint.c_str(), MNT_DETACH | UMOUNT_NOFOLLOW) != 0) {
    ETCFS_LOG_WARN("lazy umount failed", log::field("mountpoint", mountpoint),
                   log::field("error", std::strerror(errno)));
  }
  if (root >= 0) {
    ::syncfs(root);
    ::close(root);
  }
  return false;
}

}  // namespace

Result<std::string> resolve_mountpoint(const std::string& path) {
  char absolute[PATH_MAX];
  struct stat st {};
  if (!::realpath(path.c_str(), absolute) || ::stat(absolute, &st) != 0) {
    if (errno == ENOTCONN)
      return invalid("mount point " + path +
                     ": a dead mount is there; umount it first (umount -l)");
    return system_failure("mount point " + path);
  }
  if (!S_ISDIR(st.st_mode)) return invalid("mount point " + path + " is not a directory");
  return std::string(absolute);
}

Result<int> mount_fuse(int fuse_fd, const std::string& mountpoint, const std::string& source,
                       unsigned long flags, bool fuseblk, const std::string& more_data,
                       const LoopBacking& backing) {
  const int fd = fuse_fd < 0 ? -1 : ::fcntl(fuse_fd, F_DUPFD_CLOEXEC, 3);
  if (fd < 0) return invalid("/dev/fuse cannot be opened; try modprobe fuse");
  warn_of_hidden_files(mountpoint);
  const std::string data = "fd=" + std::to_string(fd) +
                           ",rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other" +
                           (more_data.empty() ? "" : ",") + more_data;
  if (fuseblk) {
    const Result<void> mounted = mount_fuseblk(source, mountpoint, flags, fd, data, backing);
    if (mounted) return fd;
    ETCFS_LOG_WARN(
        "cannot mount as fuseblk, so sync, syncfs and umount(2) will not wait for EtcFS: use "
        "etcfsctl sync",
        log::field("why", mounted.message()));
  }
  if (::mount(source.c_str(), mountpoint.c_str(), kType, flags, data.c_str()) != 0) {
    const Err refused(Reason::kIo, describe_mount_error(errno));
    ::close(fd);
    return refused;
  }
  return fd;
}

std::string mounted_device(const std::string& mountpoint) {
  const auto mounts = input::mount_table();
  if (!mounts) return {};
  std::string found;
  for (const input::Mount& mount : *mounts)
    if (mount.mountpoint == mountpoint) found = mount.is_etcfs() ? mount.device : std::string{};
  return found;
}

std::string bdi_directory(const std::string& device) {
  return "/sys/class/bdi/" + device + (device.starts_with("0:") ? "" : "-fuseblk");
}

void set_read_ahead(const std::string& device, unsigned kib) {
  if (device.empty()) return;
  std::ofstream file(bdi_directory(device) + "/read_ahead_kb");
  file << kib << std::flush;
  if (!file) ETCFS_LOG_INFO("read-ahead stays at the kernel's 128 KiB", log::field("bdi", device));
}

bool unmount(rt::Runtime& runtime, const std::string& mountpoint, const std::string& device,
             bool force, Time until) {
  auto done = std::make_shared<rt::Future<bool>>();
  fuse::ThreadPool thread("unmount", 1);
  thread.keep(rt::post_fd(runtime));
  thread.submit([&runtime, mountpoint, device, force, done] {
    const bool clean = take_away(mountpoint, device, force);
    runtime.post([done, clean] { done->set(clean); });
  });
  return done->wait_until(until) && done->get();
}

void abort_mount(const std::string& mountpoint, const std::string& device) {
  if (device.empty() || mounted_device(mountpoint) != device) return;  // maybe another one by now
  (void)::umount2(mountpoint.c_str(), MNT_FORCE | MNT_DETACH | UMOUNT_NOFOLLOW);
}

}  // namespace etcfs::daemon
