#include "ctl/doctor/kernel_checks.h"

#include <array>

namespace etcfs::ctl::doctor {
namespace {

using os::KernelSupport;

struct KernelFeature {
  bool KernelSupport::*present;
  const char *name, *consequence, *advice;
};

constexpr std::array<KernelFeature, 8> kKernelFeatures{{
    {&KernelSupport::expires_names, "name-expiry",
     "the first change in a directory that another node has just used takes up to 1.2 s",
     "Use Linux 6.5 or later, or a vendor's kernel with FUSE_HAS_EXPIRE_ONLY."},
    {&KernelSupport::skips_killpriv, "killpriv", "each write costs a second FUSE request",
     "Use Linux 5.11 or later."},
    {&KernelSupport::maps_direct, "direct-mmap",
     "readers with O_RDWR descriptors take turns between nodes, and a stalled append can be split",
     "Use Linux 6.6 or later."},
    {&KernelSupport::releases_asynchronously, "async-direct-io",
     "the asynchronous O_DIRECT requests of one thread run one at a time",
     "Use Linux 6.18 or a current stable kernel, or mount with nofuseblk,_netdev."},
    {&KernelSupport::prunes, "inode-eviction",
     "a bind-mounted or O_PATH file becomes stale when another node removes it",
     "Use Linux 6.18 or later, or keep such files open."},
    {&KernelSupport::sends_tmpfile, "tmpfile", "O_TMPFILE fails, and so does volume restore",
     "Use Linux 6.1 or later."},
    {&KernelSupport::sends_statx, "birth-time", "statx reports no birth time",
     "Use Linux 6.6 or later."},
    {&KernelSupport::shows_stacks, "kernel-stacks",
     "callers' kernel stacks are unreadable or unfamiliar, so moving a directory that another node "
     "has just moved can fail with ESTALE, and access(W_OK) can succeed in snapshots",
     "Use a kernel with CONFIG_STACKTRACE, and let the daemon read /proc/PID/stack."},
}};

Check check_sync(const KernelSupport& kernel, std::optional<MountKind> mount) {
  const auto lacking = [](const char* cause, const std::string& remedy) {
    return Check{"sync", Level::kWarning,
                 std::string("sync and syncfs do not wait for EtcFS: ") + cause,
                 remedy + " Until then, use fsync or 'etcfsctl sync'."};
  };
  if (mount && !mount->fuseblk)
    return lacking("the mount has the type fuse",
                   "Mount with a loop device and without nofuseblk.");
  if (kernel.sends_syncfs) return {"sync", Level::kOk, "waits for EtcFS, through SYNCFS"};
  if (!kernel.allows_writer && !(mount && mount->has_barrier))
    return lacking("the kernel sends no SYNCFS, and no mounted loop device can be written",
                   "Load the module loop, and boot with bdev_allow_write_mounted=1.");
  if (mount && !mount->has_barrier)
    return lacking("the mount has no sync barrier", "Unmount, and mount again with this release.");
  return {"sync", Level::kOk, "waits for EtcFS, through the mount's loop device"};
}

}  // namespace

void check_kernel_features(const Result<KernelSupport>& probed, std::optional<MountKind> mount,
                           Checks& checks) {
  if (!probed) {
    checks.push_back({"sync", Level::kSkipped, "cannot try the kernel: " + probed.message(),
                      "Run doctor as root, with the right to mount."});
    return;
  }
  KernelSupport kernel = *probed;
  if (mount && !mount->fuseblk) kernel.releases_asynchronously = true;
  checks.push_back(check_sync(kernel, mount));
  for (const KernelFeature& feature : kKernelFeatures)
    if (!(kernel.*feature.present))
      checks.push_back({feature.name, Level::kWarning, feature.consequence, feature.advice});
}

}  // namespace etcfs::ctl::doctor
