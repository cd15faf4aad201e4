// The kernel resolves the source of a fuseblk mount as the path of a block device, and shows it in
// the mount table as given. `mount -a` and `umount SOURCE` need the user's source there. So a
// thread with a root and working directory of its own creates a device node of that name in a
// detached tmpfs, and mounts from there.
#include "daemon/fuseblk/fuseblk.h"

#include <fcntl.h>
#include <linux/loop.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <cerrno>
#include <filesystem>
#include <fstream>
#include <thread>
#include <vector>

#include "base/log.h"

namespace etcfs::daemon {
namespace {

constexpr int kMaxLoopTries = 64;
constexpr const char* kBackingFile = "etcfs-mount";  // as losetup shows it

// Changes the root and working directory of the calling thread.
class Mounter {
 public:
  Mounter() = default;
  ~Mounter() {
    for (const int fd : descriptors_) ::close(fd);
  }
  Mounter(const Mounter&) = delete;
  Mounter& operator=(const Mounter&) = delete;

  Result<void> mount(std::string source, const std::string& mountpoint, unsigned long flags,
                     const std::string& data, const std::string& signature) {
    if (!enter_private_directory()) return system_failure("private tmpfs");
    if (!attach_loop_device(signature)) return system_failure("loop device");
    if (!make_node(source)) {
      ETCFS_LOG_WARN("the source is not usable as a path: the mount table shows a loop device",
                     log::field("source", source));
      source = "/dev/" + loop_name_;
      if (!make_node(source)) return system_failure("device node");
    }
    const char* target = mountpoint.c_str();
    if (source.starts_with('/')) {
      const int point = own(::open(target, O_PATH | O_DIRECTORY | O_CLOEXEC));
      if (point < 0 || ::chroot(".") != 0 || ::fchdir(point) != 0) return system_failure("chroot");
      target = ".";
    }
    const std::string options = data + ",blksize=4096";
    if (::mount(source.c_str(), target, kFuseblkType, flags, options.c_str()) != 0)
      return system_failure("mount");
    return {};
  }

 private:
  int own(int fd) {
    if (fd >= 0) descriptors_.push_back(fd);
    return fd;
  }

  bool enter_private_directory() {
    const int tmpfs = own(::fsopen("tmpfs", FSOPEN_CLOEXEC));
    if (tmpfs < 0 || ::fsconfig(tmpfs, FSCONFIG_CMD_CREATE, nullptr, nullptr, 0) != 0) return false;
    const int root = own(::fsmount(tmpfs, FSMOUNT_CLOEXEC, 0));
    return root >= 0 && ::unshare(CLONE_FS) == 0 && ::fchdir(root) == 0;
  }

  bool attach_loop_device(const std::string& signature) {
    const int control = own(::open("/dev/loop-control", O_RDWR | O_CLOEXEC));
    if (control < 0) return false;
    const int backing = own(::open(kBackingFile, O_RDWR | O_CREAT | O_CLOEXEC, 0600));
    if (backing < 0 || ::unlink(kBackingFile) != 0) return false;
    if (::write(backing, signature.data(), signature.size()) != std::ssize(signature)) return false;
    loop_config config{.fd = static_cast<unsigned>(backing)};
    config.info.lo_flags = LO_FLAGS_AUTOCLEAR;
    for (int i = 0; i < kMaxLoopTries; i++) {
      const int number = ::ioctl(control, LOOP_CTL_GET_FREE);
      if (number < 0) return false;
      const int loop = own(open_loop_device(number));
      if (loop >= 0 && ::ioctl(loop, LOOP_CONFIGURE, &config) == 0) return true;
      if (errno != EBUSY && errno != ENXIO) return false;
      ::usleep(2000);  // layout: another process is taking this device; not the runtime's thread
    }
    return false;
  }

  // Through a node of our own: a container's /dev lacks the devices created after its start.
  int open_loop_device(int number) {
    loop_name_ = "loop" + std::to_string(number);
    std::ifstream numbers("/sys/block/" + loop_name_ + "/dev");
    unsigned major_number = 0, minor_number = 0;
    char colon = 0;
    if (!(numbers >> major_number >> colon >> minor_number)) return -1;
    device_ = makedev(major_number, minor_number);
    if (!make_node(loop_name_)) return -1;
    const int fd = ::open(loop_name_.c_str(), O_RDWR | O_CLOEXEC);
    ::unlink(loop_name_.c_str());
    return fd;
  }

  // Creates the loop device's node at `path`, always inside the private directory.
  bool make_node(const std::filesystem::path& path) const {
    const std::filesystem::path inside = path.relative_path();
    for (const auto& part : inside)
      if (part == "..") return false;
    std::error_code ignored;  // mknod fails as well
    std::filesystem::create_directories(inside.parent_path(), ignored);
    return ::mknod(inside.c_str(), S_IFBLK | 0600, device_) == 0;
  }

  std::vector<int> descriptors_;
  std::string loop_name_;
  dev_t device_ = 0;
};

}  // namespace

Result<void> mount_fuseblk(const std::string& source, const std::string& mountpoint,
                           unsigned long flags, const std::string& data,
                           const std::string& signature) {
  Result<void> mounted;
  const auto mount = [&] { mounted = Mounter().mount(source, mountpoint, flags, data, signature); };
  std::thread(mount).join();  // layout: needs a root and working directory of its own
  return mounted;
}

}  // namespace etcfs::daemon
