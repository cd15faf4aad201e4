#include "daemon/umount.h"

#include <poll.h>
#include <signal.h>
#include <sys/mount.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <optional>
#include <string>
#include <string_view>

#include "base/text.h"
#include "daemon/mount.h"
#include "daemon/options/remount.h"
#include "daemon/run_record.h"

namespace etcfs::daemon {
namespace {

constexpr int kSystemError = 2, kUmountUsage = 1, kUmountFailed = 32;  // as of umount(8)
constexpr int kQuietMs = 1000;

struct Options {
  std::string mountpoint;
  int flags = UMOUNT_NOFOLLOW;
  bool read_only_instead = false;
};

std::optional<Options> parse(int argc, const char* const* argv) {
  Options o;
  for (int i = 1; i < argc; ++i) {
    const std::string_view arg = argv[i];
    if (!arg.starts_with('-')) {
      if (!o.mountpoint.empty()) return std::nullopt;
      o.mountpoint = arg;
      continue;
    }
    for (const char letter : arg.substr(1)) {
      if (letter == 'f') o.flags |= MNT_FORCE;
      if (letter == 'l') o.flags |= MNT_DETACH;
      if (letter == 'r') o.read_only_instead = true;
      if (std::string_view("flnrvNt").find(letter) == std::string_view::npos) return std::nullopt;
    }
    if (arg == "-N" || arg == "-t") ++i;
  }
  if (o.mountpoint.empty()) return std::nullopt;
  return o;
}

int fail(const std::string& mountpoint, const char* why, int status) {
  std::fprintf(stderr, "umount.etcfs: %s: %s\n", escape_controls(mountpoint).c_str(), why);
  return status;
}

// The mount unit of `etcfsctl cluster` must not fail to stop: systemd would restart its users on the
// old mount. A daemon detaches a busy mount by itself, and writes its mapped pages back.
bool stop_busy_mount(int pidfd, const std::string& point) {
  if (!std::getenv("ETCFS_STOP_IF_BUSY")) return false;
  if (pidfd >= 0 && ::syscall(SYS_pidfd_send_signal, pidfd, SIGTERM, nullptr, 0) == 0) return true;
  return ::umount2(point.c_str(), MNT_DETACH | UMOUNT_NOFOLLOW) == 0;
}

void wait_for_exit(int pidfd, const std::string& point) {
  pollfd ended{pidfd, POLLIN, 0};
  if (::poll(&ended, 1, kQuietMs) == 0)
    std::fprintf(stderr, "umount.etcfs: %s: waiting until all is written back\n",
                 escape_controls(point).c_str());
  while (::poll(&ended, 1, -1) < 0 && errno == EINTR) {
  }
}

}  // namespace

int umount_helper(int argc, const char* const* argv) {
  const std::optional<Options> asked = parse(argc, argv);
  if (!asked) {
    std::fputs("usage: umount.fuse.etcfs DIR [-flnrv]\n", stderr);
    return kUmountUsage;
  }
  const std::string& point = asked->mountpoint;
  const std::string device = mounted_device(point);
  if (device.empty()) return fail(point, "no EtcFS is mounted there", kUmountFailed);
  RunRecord::Supervisor node = RunRecord::read(device);  // the number is free afterwards
  const int error = ::umount2(point.c_str(), asked->flags) == 0 ? 0 : errno;
  const bool stopping = error == EBUSY && stop_busy_mount(node.pidfd, point);
  if (error != 0 && !stopping) {
    if (error == EBUSY && asked->read_only_instead) {
      const Result<void> remounted = remount_read_only(point);
      return remounted ? 0 : fail(point, remounted.message().c_str(), kUmountFailed);
    }
    return fail(point, error == EBUSY ? "target is busy" : std::strerror(error), kUmountFailed);
  }
  const bool in_a_hurry = (asked->flags & (MNT_FORCE | MNT_DETACH)) != 0;
  const bool used_elsewhere = ::access(bdi_directory(device).c_str(), F_OK) == 0;
  if (node.pidfd < 0) return 0;
  if (stopping || (!in_a_hurry && !used_elsewhere)) wait_for_exit(node.pidfd, point);
  std::string why;
  std::getline(node.rest, why);  // the rest of the first line
  if (!std::getline(node.rest, why)) return 0;
  return fail(point, why.c_str(), kSystemError);
}

}  // namespace etcfs::daemon
