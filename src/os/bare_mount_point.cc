#include "os/bare_mount_point.h"

#include <fcntl.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <unistd.h>

#include <filesystem>

// After <sys/mount.h>, with which it conflicts otherwise.
#include <linux/fs.h>

namespace etcfs::os {

// A copy of the parent's mount has none of the mounts below it.
Result<BareMountPoint> BareMountPoint::open(const std::string& path) {
  const std::filesystem::path whole(path);
  const Fd parent(
      ::open_tree(AT_FDCWD, whole.parent_path().c_str(), OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC));
  if (parent.get() < 0) return system_failure("cannot look beneath " + path);
  BareMountPoint point;
  point.path_ = path;
  point.directory_ = Fd(::openat(parent.get(), whole.filename().c_str(),
                                 O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC));
  if (point.directory_.get() < 0) return system_failure(path);
  return point;
}

Result<std::string> BareMountPoint::first_name() const {
  std::error_code error;
  const std::filesystem::directory_iterator first(path_of(directory_), error);
  if (error) return Err(Reason::kIo, path_ + ": " + error.message());
  return first == std::filesystem::directory_iterator() ? "" : first->path().filename().string();
}

Result<void> BareMountPoint::set_immutable(bool immutable) const {
  int flags = 0;
  if (::ioctl(directory_.get(), FS_IOC_GETFLAGS, &flags) != 0) return system_failure(path_);
  if (((flags & FS_IMMUTABLE_FL) != 0) == immutable) return {};
  flags ^= FS_IMMUTABLE_FL;
  if (::ioctl(directory_.get(), FS_IOC_SETFLAGS, &flags) != 0 || ::fsync(directory_.get()) != 0)
    return system_failure(path_);
  return {};
}

}  // namespace etcfs::os
