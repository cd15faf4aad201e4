#include "daemon/options/remount.h"

#include <sys/mount.h>
#include <sys/statvfs.h>
#include <sys/xattr.h>
#include <unistd.h>

#include <cerrno>
#include <filesystem>
#include <system_error>

#include "base/text.h"
#include "daemon/mount.h"
#include "daemon/options/long_options.h"
#include "daemon/run_record.h"
#include "fs/durability/sync_request.h"
#include "input/mounts.h"

namespace etcfs::daemon {
namespace {

Err last_error() { return {Reason::kIo, std::generic_category().message(errno)}; }

// Paths such as /dev/disk/by-id/x and /dev/sdb can name one file.
bool same_value(const std::string& a, const std::string& b) {
  if (a == b) return true;
  if (!a.starts_with('/') || !b.starts_with('/')) return false;
  std::error_code ignored;
  const auto real = std::filesystem::canonical(a, ignored);
  return !real.empty() && real == std::filesystem::canonical(b, ignored);
}

Result<void> refuse_changes(const Config& config, const input::MountSettings& current,
                            std::vector<std::string>& warnings) {
  for (const auto& [name, wanted] : fixed_settings(config)) {
    const auto found = current.find(name);
    if (!config.given.contains(name)) continue;
    if (found == current.end())
      warnings.push_back("option " + in_quotes(name) + " has no effect on the running daemon");
    if (found == current.end() || same_value(wanted, found->second)) continue;
    return invalid(
        fmt::format("a remount cannot change option '{}' from {} to {}; unmount and mount again",
                    name, in_quotes(found->second), in_quotes(wanted)));
  }
  return {};
}

// FUSE does not tell the daemon of a remount, and the mount table must show what the daemon does.
// Earlier releases accepted these options, so a change is no error.
MountOptions with_access_times(MountOptions options, bool on, std::vector<std::string>& warnings) {
  constexpr unsigned long kModes = MS_NOATIME | MS_RELATIME | MS_STRICTATIME;
  if ((options.flags & kModes) != 0 && options.relatime() != on)
    warnings.push_back(
        fmt::format("option '{}' has no effect in a remount; unmount and mount again",
                    on ? "noatime" : "relatime"));
  options.flags = (options.flags & ~kModes) | (on ? MS_RELATIME : MS_NOATIME);
  return options;
}

// The daemon replies to this request when the device and etcd have every acknowledged write.
Result<void> make_durable(const std::string& mountpoint) {
  if (::getxattr(mountpoint.c_str(), fs::kSyncRequest, nullptr, 0) >= 0) return {};
  if (errno == EOPNOTSUPP || errno == ENODATA)
    return invalid("the running daemon is too old for that; upgrade it with SIGUSR2, or unmount");
  return last_error();
}

}  // namespace

bool already_mounted(const Config& config) {
  const std::string device = mounted_device(config.mountpoint);
  if (device.empty()) return false;
  const int supervisor = RunRecord::read(device).pidfd;
  if (supervisor < 0) return false;
  ::close(supervisor);
  const auto recorded = input::read_mount_settings(config.mountpoint);
  if (!recorded) return true;
  input::MountSettings current = *recorded;
  return current["node"] == config.node && current["fs"] == config.fs_name &&
         same_value(current["device"], config.device);
}

Result<void> remount(const Config& config, std::vector<std::string>& warnings) {
  const std::string& point = config.mountpoint;
  const auto mount = input::mount_of_device(mounted_device(point));
  if (!mount) return invalid("no EtcFS filesystem is mounted there");
  const auto current = input::read_mount_settings(point);
  if (!current) {
    warnings.push_back(current.message() + "; only the kernel's mount flags are applied");
  } else {
    ETCFS_CHECK(refuse_changes(config, *current, warnings));
    if (current->contains("read-only-device") && (config.mount.flags & MS_RDONLY) == 0)
      return invalid(
          "the device was read-only at the mount; make it writable, and reload the node");
  }
  const bool relatime = current && current->contains("access-times");
  const auto flags =
      with_access_times(config.mount, relatime, warnings).kernel_flags() | MS_REMOUNT;
  // mount(8) passes `async` on by leaving out `sync`.
  if (mount->sync && (flags & MS_SYNCHRONOUS) == 0)
    return invalid("a remount cannot change option 'sync'; repeat it, or unmount and mount again");
  const bool read_only = (flags & MS_RDONLY) != 0;
  if (read_only) ETCFS_CHECK(make_durable(point).context("earlier writes cannot be made durable"));
  if (::mount(nullptr, point.c_str(), nullptr, flags, config.mount.kernel_data().c_str()) != 0)
    return errno == EBUSY
               ? Err(Reason::kBusy,
                     "mount point is busy: files are open for writing, or deleted and still open")
               : last_error();
  // Programs could write until the kernel changed the flag.
  if (!read_only) return {};
  return make_durable(point).context(
      "the mount is read-only now, but its last writes cannot be made durable");
}

Result<void> remount_read_only(const std::string& mountpoint) {
  // statvfs(3) and mount(2) use the same bits for all of these flags but nosymfollow.
  constexpr unsigned long kSameBits = MS_NOSUID | MS_NODEV | MS_NOEXEC | MS_SYNCHRONOUS;
  constexpr unsigned long kStatNoSymfollow = 0x2000;
  struct statvfs status {};
  if (::statvfs(mountpoint.c_str(), &status) != 0) return last_error();
  Config config;
  config.mountpoint = mountpoint;
  config.mount.flags = (status.f_flag & kSameBits) | MS_RDONLY;
  if ((status.f_flag & kStatNoSymfollow) != 0) config.mount.flags |= MS_NOSYMFOLLOW;
  std::vector<std::string> warnings;  // only about options, and there are none
  return remount(config, warnings);
}

}  // namespace etcfs::daemon
